// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

using System;

namespace LicraftClient;

/// <summary>The reason that a request failed or a seat was lost.</summary>
public sealed class LicraftException : Exception
{
    internal LicraftException(ErrorCode code, string message) : base(message) { Code = code; }

    internal LicraftException(Native.Report why) : this(why.Code, Native.FromUtf8(why.Text)) { }

    /// <summary>The machine-readable error code. Message has the text for users.</summary>
    public ErrorCode Code { get; }
}

/// <summary>The kinds of errors.</summary>
public enum ErrorCode
{
    /// <summary>Not enough seats are free.</summary>
    NoSeats = 1,
    /// <summary>The pool has no such feature.</summary>
    UnknownFeature,
    /// <summary>The license has expired, or does not cover this version or these options.</summary>
    NotLicensed,
    /// <summary>The access token is missing or incorrect.</summary>
    NotAuthorized,
    /// <summary>No server proved that the vendor licensed its pool.</summary>
    NotProved,
    /// <summary>An argument or a setting is invalid.</summary>
    Invalid,
    /// <summary>No license server could handle the request.</summary>
    Unavailable,
    /// <summary>The request was denied for another reason.</summary>
    Denied,
    /// <summary>The seat was held but has been lost.</summary>
    Lost,
    /// <summary>A local failure, such as no memory.</summary>
    Failed,
}
