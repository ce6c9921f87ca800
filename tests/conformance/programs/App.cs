// An application that uses the package both directly and through Solver.cs. The argument selects the test.

using LicraftClient;

string key = Environment.GetEnvironmentVariable("KEY")!;

if (args[0] == "library")
{
    using Seat seat = Solver.Take(key);
    try { Solver.Take(""); }
    catch (LicraftException why) { Console.WriteLine($"caught {why.Code}"); }
    var text = typeof(Seat).GetMethod("Text")!.ReturnParameter;
    Console.WriteLine(new System.Reflection.NullabilityInfoContext().Create(text).ReadState);
    var lost = new CountdownEvent(2);
    void Removed(LicraftException why) => Console.WriteLine("a removed handler was called");
    seat.Lost += Removed;
    seat.Lost += why => lost.Signal();
    Solver.OnLost(seat, () => lost.Signal());
    seat.Lost -= Removed;
    Console.WriteLine(seat.Text("id"));
    lost.Wait();
    Console.WriteLine("lost");
}

if (args[0] == "async")
{
    var queued = new SemaphoreSlim(0);
    Task<Seat> Wait(CancellationToken cancel) => Licenses.CheckoutAsync(
        "cad", key, wait: Timeout.InfiniteTimeSpan, onQueued: _ => queued.Release(), cancel: cancel);

    Task<Seat> waiting;
    await using (var all = await Licenses.CheckoutAsync("cad", key, count: 3))
    {
        await all.EnsureAsync();
        Console.WriteLine(await Refusal(() => Licenses.CheckoutAsync("cad", key)));
        var source = new CancellationTokenSource();
        var canceled = Wait(source.Token);
        await queued.WaitAsync();
        source.Cancel();
        await Task.WhenAny(canceled);
        Console.WriteLine(canceled.Status);
        waiting = Wait(default);
        await queued.WaitAsync();
        Console.WriteLine(waiting.IsCompleted);
    }
    var seat = await waiting;
    Console.WriteLine(seat.Valid);
    await seat.DisposeAsync();
    Console.WriteLine(await Refusal(() => seat.EnsureAsync()));
}

// This prints the same lines as terms.mjs.
if (args[0] == "terms")
{
    Dictionary<string, string> pro = new() { ["edition"] = "pro", ["region"] = "eu" };
    Dictionary<string, string> gold = new() { ["edition"] = "gold" }, twoLines = new() { ["edition"] = "pro\nregion=eu" };

    using (var seat = Licenses.Checkout("cad", key, options: pro)) Console.WriteLine(seat.Text("option.edition"));
    Console.WriteLine(await Refusal(() => Licenses.CheckoutAsync("cad", key, options: gold)));
    Console.WriteLine(await Refusal(() => Licenses.CheckoutAsync("cad", key, options: twoLines)));
    Console.WriteLine(await Refusal(() => Task.Run(() => Licenses.TakeOffline("cad", key, options: gold))));
    Console.WriteLine(await Refusal(() => Task.Run(() => Licenses.TakeOffline("cad", key, duration: new(-1)))));
    var left = Licenses.TakeOffline("cad", key, count: 2, duration: TimeSpan.FromHours(48), options: pro);
    Console.WriteLine(Math.Round(left.TotalHours));
    using (var seat = Licenses.Checkout("cad", key, count: 2, settings: new Dictionary<string, string> { ["servers"] = "" }))
        Console.WriteLine(seat.Text("until") != null ? "offline" : "online");
    Licenses.ReturnOffline("cad");
    Console.WriteLine(await Refusal(() => Task.Run(() => Licenses.ReturnOffline("cad"))));
}

// This prints the same lines as activation.mjs.
if (args[0] == "activation")
{
    string service = Environment.GetEnvironmentVariable("SERVICE")!;
    Console.WriteLine(await Refusal(() => Task.Run(() => Licenses.Activate("cad", key, "typo", service))));
    Licenses.Activate("cad", key, Environment.GetEnvironmentVariable("PASTED")!, service);
    using (var seat = Licenses.Checkout("cad", key)) Console.WriteLine(seat.Text("model"));
    Licenses.Deactivate("cad");
    Console.WriteLine(await Refusal(() => Task.Run(() => Licenses.Deactivate("cad"))));
}

static async Task<string> Refusal(Func<Task> request)
{
    try { await request(); }
    catch (LicraftException why) { return why.Code.ToString(); }
    return "granted";
}
