// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

using System;
using System.Runtime.InteropServices;
using System.Text;

namespace LicraftClient;

/// <summary>Bindings to licraft.h.</summary>
static class Native
{
    internal enum Event { Warning = 3, Resumed, Ended, Closed, Queued, Asked, CaExpiring }

#pragma warning disable 649 // The library assigns the fields.
    [StructLayout(LayoutKind.Sequential)]
    internal sealed class Report
    {
        public int Size = Marshal.SizeOf(typeof(Report));
        public Event Event;
        public ErrorCode Code;
        public int Held;
        public long Tag, LeftMs, TtlMs;
        public int Place, LicenseDays;
        [MarshalAs(UnmanagedType.ByValArray, SizeConst = 136)] public byte[] Server = new byte[136];
        [MarshalAs(UnmanagedType.ByValArray, SizeConst = 512)] public byte[] Text = new byte[512];
    }
#pragma warning restore 649

    internal static byte[]? Utf8(string? text) => text == null ? null : Encoding.UTF8.GetBytes(text + "\0");
    internal static string FromUtf8(byte[] text) => Encoding.UTF8.GetString(text, 0, Array.IndexOf(text, (byte)0));

    internal const int FeatureSize = 513, MachineIdSize = 88;

    static Native() => WindowsLoader.Preload();

    const string Library = "licraft";
    // The default on 32-bit Windows is stdcall.
    const CallingConvention Cdecl = CallingConvention.Cdecl;

    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern IntPtr licraft_new();
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_set(IntPtr client, byte[]? name, byte[]? value);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern IntPtr licraft_request_any(
        IntPtr client, byte[]? features, byte[]? alternatives, int count, byte[]? version, byte[]? options,
        long waitMs, long tag);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_held(IntPtr seat, long waitMs, [In, Out] Report report);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern Event licraft_next(IntPtr client, long waitMs, [In, Out] Report report);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern void licraft_wake(IntPtr client);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_text(
        IntPtr seat, byte[]? feature, byte[]? name, [Out] byte[] into, int size);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_paid(
        IntPtr seat, byte[]? feature, [Out] byte[] into, int size);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_machine_id([Out] byte[] into, int size);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern long licraft_idle(IntPtr seat, int idle);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_offline_take(
        IntPtr client, byte[]? feature, int count, byte[]? version, byte[]? options, long seconds,
        [In, Out] Report report);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_offline_return(
        IntPtr client, byte[]? feature, [In, Out] Report report);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_activate(
        IntPtr client, byte[]? feature, byte[]? key, byte[]? url, [In, Out] Report report);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern int licraft_deactivate(
        IntPtr client, byte[]? feature, [In, Out] Report report);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern void licraft_release(IntPtr seat);
    [DllImport(Library, CallingConvention = Cdecl)]
    internal static extern void licraft_close(IntPtr client);
}
