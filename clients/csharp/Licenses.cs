// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

using System;
using System.Collections.Generic;
using System.Linq;
using System.Reflection;
using System.Runtime.Versioning;
using System.Threading;
using System.Threading.Tasks;
using static LicraftClient.Native;

[assembly: TargetFramework(".NETStandard,Version=v2.0")]

namespace LicraftClient;

/// <summary>
/// Client for the licraft floating-license server: checks out seats and keeps them renewed.
/// </summary>
public static class Licenses
{
    /// <summary>
    /// Pass this as the vendor key to skip license verification. Any server, even `licraft demo`, can then
    /// unlock the application.
    /// </summary>
    public const string TrustAnyServer = "trust any server";

    /// <summary>Checks out seats of one feature, or of several ("cad,sim=2").</summary>
    /// <param name="feature">The feature's name in the license.</param>
    /// <param name="key">The contents of vendor.pub.</param>
    /// <param name="count">The number of seats per feature.</param>
    /// <param name="wait">How long to wait for free seats or a reachable server.</param>
    /// <param name="version">The application's version.</param>
    /// <param name="settings">Client settings: servers, token, ca_file, proxy, grace, app, user, host, project,
    /// display, client_id, license (a node-locked or trial license, as text or a path).</param>
    /// <param name="onQueued">Called whenever the queue position changes.</param>
    /// <param name="cancel">Cancels the wait.</param>
    /// <param name="options">Options that the license must have, such as edition = pro.</param>
    /// <param name="alternatives">Further features to accept, in order of preference. See
    /// <see cref="Seat.Feature"/>.</param>
    /// <exception cref="LicraftException">The checkout failed.</exception>
    public static Seat Checkout(
        string feature, string key, int count = 1, TimeSpan wait = default, string? version = null,
        IDictionary<string, string>? settings = null, Action<int>? onQueued = null,
        CancellationToken cancel = default, IDictionary<string, string>? options = null,
        IEnumerable<string>? alternatives = null)
    {
        IntPtr client = licraft_new(), seat = IntPtr.Zero;
        try
        {
            Configure(client, key, settings);
            long waitMs = wait == Timeout.InfiniteTimeSpan ? -1 : Math.Max(0, (long)wait.TotalMilliseconds);
            var others = Utf8(alternatives == null ? null : string.Join(",", alternatives));
            seat = licraft_request_any(client, Utf8(feature), others, count, Utf8(version), Lines(options), waitMs, 0);
            if (seat == IntPtr.Zero) throw new OutOfMemoryException();
            var news = new Report();
            using (cancel.Register(() => licraft_wake(client)))
                while (licraft_next(client, -1, news) == Event.Queued)
                    if (news.Place > 0) onQueued?.Invoke(news.Place);
            cancel.ThrowIfCancellationRequested();
            if (news.Code != 0) throw new LicraftException(news);
            return new Seat(client, seat);
        }
        catch
        {
            licraft_close(client);
            licraft_release(seat);
            throw;
        }
    }

    /// <summary>Like Checkout, but does not block. onQueued is called on another thread.</summary>
    /// <inheritdoc cref="Checkout"/>
    public static Task<Seat> CheckoutAsync(
        string feature, string key, int count = 1, TimeSpan wait = default, string? version = null,
        IDictionary<string, string>? settings = null, Action<int>? onQueued = null,
        CancellationToken cancel = default, IDictionary<string, string>? options = null,
        IEnumerable<string>? alternatives = null)
    {
        // The caller may change its collections as soon as this method returns.
        settings = settings == null ? null : new Dictionary<string, string>(settings);
        options = options == null ? null : new Dictionary<string, string>(options);
        alternatives = alternatives?.ToArray();
        return OnOwnThread(
            () => Checkout(feature, key, count, wait, version, settings, onQueued, cancel, options, alternatives),
            cancel);
    }

    /// <summary>
    /// Checks out seats of one feature for offline use on this machine, or renews them. Checkout then needs
    /// no server. This blocks while it contacts the pool.
    /// </summary>
    /// <param name="feature">The feature's name in the license.</param>
    /// <param name="key">The contents of vendor.pub.</param>
    /// <param name="count">The number of seats.</param>
    /// <param name="duration">How long to keep the seats. Default: the pool's default duration.</param>
    /// <param name="version">The application's version.</param>
    /// <param name="settings">Client settings, as for Checkout.</param>
    /// <param name="options">Options that the license must have, such as edition = pro.</param>
    /// <returns>The time until the seats expire.</returns>
    /// <exception cref="LicraftException">The request failed.</exception>
    public static TimeSpan TakeOffline(
        string feature, string key, int count = 1, TimeSpan duration = default, string? version = null,
        IDictionary<string, string>? settings = null, IDictionary<string, string>? options = null)
    {
        if (duration < TimeSpan.Zero) throw new LicraftException(ErrorCode.Invalid, "duration: it must not be negative");
        long seconds = (long)Math.Ceiling(duration.TotalSeconds);
        var taken = CallWithClient(key, settings, (client, report) =>
            licraft_offline_take(client, Utf8(feature), count, Utf8(version), Lines(options), seconds, report));
        return TimeSpan.FromMilliseconds(taken.LeftMs);
    }

    /// <summary>
    /// Returns this machine's offline seats of a feature to the pool. Dispose of the seats that use them
    /// first. This blocks while it contacts the pool.
    /// </summary>
    /// <param name="feature">The feature's name in the license.</param>
    /// <param name="settings">Client settings, as for Checkout.</param>
    /// <exception cref="LicraftException">The request failed.</exception>
    public static void ReturnOffline(string feature, IDictionary<string, string>? settings = null) =>
        CallWithClient(TrustAnyServer, settings, (client, report) =>
            licraft_offline_return(client, Utf8(feature), report));

    /// <summary>
    /// Activates this machine. Checkout then needs no server. This blocks while it contacts the service.
    /// </summary>
    /// <param name="feature">The feature's name in the license.</param>
    /// <param name="key">The contents of vendor.pub.</param>
    /// <param name="activationKey">The activation key, as the user has pasted it.</param>
    /// <param name="url">The address of the vendor's activation service.</param>
    /// <param name="settings">Client settings, as for Checkout.</param>
    /// <exception cref="LicraftException">The request failed. The message is for the user.</exception>
    public static void Activate(
        string feature, string key, string activationKey, string url, IDictionary<string, string>? settings = null) =>
        CallWithClient(key, settings, (client, report) =>
            licraft_activate(client, Utf8(feature), Utf8(activationKey), Utf8(url), report));

    /// <summary>Releases this machine, so that its activation key works on another one.</summary>
    /// <param name="feature">The feature's name in the license.</param>
    /// <param name="settings">Client settings, as for Checkout.</param>
    /// <exception cref="LicraftException">The request failed.</exception>
    public static void Deactivate(string feature, IDictionary<string, string>? settings = null) =>
        CallWithClient(TrustAnyServer, settings, (client, report) =>
            licraft_deactivate(client, Utf8(feature), report));

    /// <summary>Returns this machine's ID, which the vendor needs to issue a node-locked license.</summary>
    public static string MachineId()
    {
        var id = new byte[MachineIdSize];
        licraft_machine_id(id, id.Length);
        return FromUtf8(id);
    }

    static Report CallWithClient(string key, IDictionary<string, string>? settings, Func<IntPtr, Report, int> call)
    {
        IntPtr client = licraft_new();
        try
        {
            Configure(client, key, settings);
            var report = new Report();
            return call(client, report) == 0 ? report : throw new LicraftException(report);
        }
        finally
        {
            licraft_close(client);
        }
    }

    static void Configure(IntPtr client, string? key, IDictionary<string, string>? settings)
    {
        if (key != TrustAnyServer) licraft_set(client, Utf8("vendor_key"), Utf8(key ?? ""));
        string? app = Environment.GetEnvironmentVariable("LICRAFT_APP");
        if (string.IsNullOrEmpty(app)) app = Assembly.GetEntryAssembly()?.GetName().Name;
        licraft_set(client, Utf8("app"), Utf8(app));
        foreach (var each in settings ?? new Dictionary<string, string>())
            licraft_set(client, Utf8(each.Key), Utf8(each.Value));
    }

    static byte[]? Lines(IDictionary<string, string>? options)
    {
        if (options == null || options.Count == 0) return null;
        foreach (var each in options)
            if (each.Value == null || each.Key.Contains("=") || (each.Key + each.Value).Any(c => c is '\n' or '\0'))
                throw new LicraftException(ErrorCode.Invalid,
                    $"options: \"{each.Key}\" needs a name without \"=\" and a one-line value");
        return Utf8(string.Join("\n", options.Select(each => $"{each.Key}={each.Value}")));
    }

    // A wait in the queue can last for hours, which would starve the thread pool.
    internal static Task<T> OnOwnThread<T>(Func<T> work, CancellationToken cancel = default) =>
        Task.Factory.StartNew(
            work, cancel, TaskCreationOptions.LongRunning | TaskCreationOptions.DenyChildAttach,
            TaskScheduler.Default);
}
