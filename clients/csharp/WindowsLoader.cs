// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

using System;
using System.Collections.Generic;
using System.IO;
using System.Runtime.InteropServices;

namespace LicraftClient;

/// <summary>
/// Loads licraft.dll from the directory <c>runtimes</c>, which .NET Framework never searches, and .NET does not search
/// for a plugin. Windows then resolves the imports to the loaded library by its name.
/// </summary>
static class WindowsLoader
{
    /// <summary>Loads the library if it is there. Otherwise, the runtime's own search applies.</summary>
    internal static void Preload()
    {
        if (Environment.OSVersion.Platform != PlatformID.Win32NT) return;
        // Windows refuses a library of the wrong architecture. Under emulation, that is more reliable than asking.
        var platforms = IntPtr.Size == 4 ? new[] { "win-x86" } : new[] { "win-x64", "win-arm64" };
        foreach (var directory in ListDirectories())
        {
            if (string.IsNullOrEmpty(directory)) continue;
            foreach (var platform in platforms)
            {
                var file = Path.Combine(directory, "runtimes", platform, "native", "licraft.dll");
                if (File.Exists(file) && LoadLibraryW(file) != IntPtr.Zero) return;
            }
        }
    }

    static IEnumerable<string?> ListDirectories()
    {
        var assembly = typeof(WindowsLoader).Assembly;
        // An assembly that was loaded from memory or from a single-file application has no location.
        if (assembly.Location != "")
        {
            yield return Path.GetDirectoryName(assembly.Location);
            // ASP.NET, Office and test runners load a shadow copy. CodeBase is the original.
            if (Uri.TryCreate(assembly.CodeBase, UriKind.Absolute, out var original) && original.IsFile)
            {
                yield return Path.GetDirectoryName(original.LocalPath + Uri.UnescapeDataString(original.Fragment));
            }
        }
        yield return AppDomain.CurrentDomain.BaseDirectory;
    }

    [DllImport("kernel32", CharSet = CharSet.Unicode, ExactSpelling = true)]
    static extern IntPtr LoadLibraryW(string file);
}
