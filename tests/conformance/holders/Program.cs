// holder.py in C# 7.3.

using System;
using System.Collections.Generic;
using System.IO;
using System.Linq;
using System.Threading;
using LicraftClient;

static class Holder
{
    static int Main(string[] arguments)
    {
        Console.SetOut(new StreamWriter(Console.OpenStandardOutput()) { AutoFlush = true });
        string[] features = arguments[0].Split('/');
        string feature = features[0], key = arguments[1] == "any" ? Licenses.TrustAnyServer : arguments[1];
        var settings = new Dictionary<string, string> { ["app"] = "Zeichnung \u00e4\u20ac" };
        settings["license"] = Environment.GetEnvironmentVariable("HOLDER_LICENSE");
        Console.WriteLine($"machine {Licenses.MachineId()}");
        var lost = new ManualResetEventSlim();
        try
        {
            var wait = TimeSpan.FromSeconds(int.Parse(arguments[2]));
            Action<int> onQueued = place => Console.WriteLine($"queued {place}");
            using (var seat = features.Length == 1
                ? Licenses.Checkout(feature, key, 2, wait, "1.5", settings, onQueued)
                : Licenses.CheckoutAsync(
                    feature, key, 2, wait, "1.5", settings, onQueued, alternatives: features.Skip(1))
                    .GetAwaiter().GetResult())
            {
                seat.Warning += left =>
                {
                    Console.WriteLine($"warning {(long)left.TotalMilliseconds}");
                    if (feature.StartsWith("dialog")) Thread.Sleep(Timeout.Infinite);
                };
                seat.Resumed += () => Console.WriteLine("resumed");
                seat.Asked += text => Console.WriteLine($"asked {text}");
                seat.CaExpiring += text => Console.WriteLine($"ca expiring {text}");
                seat.Lost += why => { Console.WriteLine($"lost {why.Code} {why.Message}"); lost.Set(); };
                Console.WriteLine($"granted {seat.Text("id")} {seat.Text("options")}");
                Console.WriteLine($"feature {seat.Feature}");
                Console.WriteLine($"model {seat.LicenseModel}");
                if (seat.Paid() is FeatureCount paid) Console.WriteLine($"paid {paid.Count} {paid.Feature}");
                seat.Idle(false);
                for (; seat.Valid; Thread.Sleep(100))
                {
                    if (File.Exists(arguments[3])) return 0;
                    Console.WriteLine($"working {seat.Server} {(long)seat.Remaining.TotalMilliseconds}");
                }
                lost.Wait();
                return 3;
            }
        }
        catch (LicraftException why)
        {
            Console.WriteLine($"refused {why.Code} {why.Message}");
            return 2;
        }
    }
}
