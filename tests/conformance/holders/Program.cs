// holder.py in C# 7.3.

using System;
using System.Collections.Generic;
using System.IO;
using System.Threading;

static class Holder
{
    static int Main(string[] arguments)
    {
        Console.SetOut(new StreamWriter(Console.OpenStandardOutput()) { AutoFlush = true });
        string feature = arguments[0], key = arguments[1] == "any" ? Licraft.TrustAnyServer : arguments[1];
        var settings = new Dictionary<string, string> { ["app"] = "Zeichnung \u00e4\u20ac" };
        var lost = new ManualResetEventSlim();
        try
        {
            using (var seat = Licraft.Checkout(
                feature, key, count: 2, wait: TimeSpan.FromSeconds(int.Parse(arguments[2])), version: "1.5",
                settings: settings, onQueued: place => Console.WriteLine($"queued {place}")))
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
        catch (Licraft.Error why)
        {
            Console.WriteLine($"refused {why.Code} {why.Message}");
            return 2;
        }
    }
}
