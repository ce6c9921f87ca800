// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

using System;
using System.Threading;
using System.Threading.Tasks;
using static LicraftClient.Native;

namespace LicraftClient;

/// <summary>A number of units of a counted feature.</summary>
public sealed class FeatureCount
{
    internal FeatureCount(string feature, int count) { Feature = feature; Count = count; }

    /// <summary>The counted feature.</summary>
    public string Feature { get; }

    /// <summary>The number of units, which may be 0.</summary>
    public int Count { get; }

    /// <summary>Returns a text such as "25 units".</summary>
    public override string ToString() => $"{Count} {Feature}";
}

/// <summary>
/// Checked-out seats, held until Dispose or DisposeAsync. Events are raised on other threads.
/// </summary>
public sealed class Seat : IDisposable
{
    readonly IntPtr client, seat;
    readonly object gate = new object();
    Action<LicraftException>? lost;
    LicraftException? why;
    Action<string>? caExpiring;
    string? caWarning;

    internal Seat(IntPtr client, IntPtr seat)
    {
        this.client = client;
        this.seat = seat;
        new Thread(Listen) { IsBackground = true, Name = "licraft" }.Start();
    }

    /// <summary>
    /// The seat expires after the given time unless it is renewed. Save the user's work.
    /// </summary>
    public event Action<TimeSpan>? Warning;

    /// <summary>The previous warning no longer applies.</summary>
    public event Action? Resumed;

    /// <summary>
    /// Another user is asking for the seat, which remains valid. Show the text to the user.
    /// </summary>
    public event Action<string>? Asked;

    /// <summary>
    /// The CA certificate expires within 30 days: show or log the text. Reported at most once a day.
    /// </summary>
    public event Action<string>? CaExpiring
    {
        add { lock (gate) { caExpiring += value; DeliverCaWarning(); } }
        remove { lock (gate) caExpiring -= value; }
    }

    /// <summary>
    /// The seat was lost permanently. A handler added after the loss is called immediately.
    /// </summary>
    public event Action<LicraftException>? Lost
    {
        add
        {
            LicraftException? known;
            lock (gate) { lost += value; known = why; }
            if (known != null) value?.Invoke(known);
        }
        remove { lock (gate) lost -= value; }
    }

    /// <summary>
    /// Whether the seat is valid. Blocks only while the seat is being reacquired after the machine was
    /// suspended.
    /// </summary>
    public bool Valid => Look(-1).Held != 0;

    /// <summary>How long the seat stays valid if it cannot be renewed. Never blocks.</summary>
    public TimeSpan Remaining => TimeSpan.FromMilliseconds(Look(0).LeftMs);

    /// <summary>The name of the server that holds the checkout.</summary>
    public string Server => FromUtf8(Look(0).Server);

    /// <summary>The feature that was granted, which may be one of the alternatives. Empty after Dispose.</summary>
    public string Feature => Text("feature") ?? "";

    /// <summary>Where the seat comes from: "trial", "node-locked", "offline" or "pool". Empty after Dispose.</summary>
    public string LicenseModel => Text("model") ?? "";

    /// <summary>Returns the units that the seat has cost, or null if it was not paid with another feature.</summary>
    /// <param name="feature">Selects one feature of a multi-feature checkout.</param>
    public FeatureCount? Paid(string? feature = null)
    {
        var name = new byte[FeatureSize];
        int units = licraft_paid(seat, Utf8(feature), name, name.Length);
        return units < 0 ? null : new FeatureCount(FromUtf8(name), units);
    }

    /// <summary>Throws a LicraftException with the reason if the seat is not valid.</summary>
    public void Ensure()
    {
        var now = Look(-1);
        if (now.Held == 0) throw new LicraftException(now);
    }

    /// <summary>Like Ensure, but does not block while the seat is being reacquired.</summary>
    public async Task EnsureAsync(CancellationToken cancel = default)
    {
        for (var now = Look(0); now.Held == 0; now = Look(0))
        {
            if (now.Code != 0) throw new LicraftException(now);
            await Task.Delay(100, cancel).ConfigureAwait(false);
        }
    }

    /// <summary>
    /// Returns a property of the seat, or null if it is not set: "id", "version", "expires", "options",
    /// "option.NAME", "until", "ca_warning" or "renewal_problem".
    /// </summary>
    public string? Text(string name, string? feature = null)
    {
        for (var into = new byte[256]; ; into = new byte[2 * into.Length])
        {
            int length = licraft_text(seat, Utf8(feature), Utf8(name), into, into.Length);
            if (length < into.Length) return length < 0 ? null : FromUtf8(into);
        }
    }

    /// <summary>Marks the seat as idle or as in use again. The pool may reclaim idle seats.</summary>
    public void Idle(bool idle) => licraft_idle(seat, idle ? 1 : 0);

    /// <summary>Checks in the seats, within about 3 s.</summary>
    public void Dispose()
    {
        licraft_release(seat);
        licraft_close(client);
    }

    // .NET Standard 2.0 has no IAsyncDisposable, but `await using` needs only this method.
    /// <summary>Like Dispose, but does not block. Use it with `await using`.</summary>
    public Task DisposeAsync()
    {
        licraft_release(seat);
        return Licenses.OnOwnThread(() => { licraft_close(client); return true; });
    }

    Report Look(long waitMs)
    {
        var now = new Report();
        licraft_held(seat, waitMs, now);
        return now;
    }

    // The CA warning arrives right after the grant, so keep it until a handler is added.
    void DeliverCaWarning()
    {
        var handlers = caExpiring;
        var text = caWarning;
        if (handlers == null || text == null) return;
        caWarning = null;
        Task.Run(() => handlers(text));
    }

    void Listen()
    {
        // Deliver warnings on another thread, so that a handler that opens a dialog cannot delay Lost.
        var told = Task.CompletedTask;
        var news = new Report();
        while (licraft_next(client, -1, news) != Event.Ended)
        {
            var left = TimeSpan.FromMilliseconds(news.LeftMs);
            if (news.Event == Event.Warning) told = told.ContinueWith(_ => Warning?.Invoke(left));
            if (news.Event == Event.Resumed) told = told.ContinueWith(_ => Resumed?.Invoke());
            var text = FromUtf8(news.Text);
            if (news.Event == Event.Asked) Task.Run(() => Asked?.Invoke(text));
            if (news.Event == Event.CaExpiring) lock (gate) { caWarning = text; DeliverCaWarning(); }
            if (news.Event == Event.Closed) return;
        }
        Action<LicraftException>? handlers;
        lock (gate) { why = new LicraftException(news); handlers = lost; }
        handlers?.Invoke(why);
    }
}
