// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

/// <reference lib="esnext.disposable" />

// @ts-ignore: this import fails in projects without @types/node, where the methods below still work.
import type { EventEmitter } from 'node:events';

/**
 * Pass this as the vendor key to skip license verification. Any server, even `licraft demo`, can then unlock
 * the application.
 */
export const TRUST_ANY_SERVER: string;

/** Checks out seats of one feature, or of several ("cad,sim=2"). `key` is the contents of vendor.pub. */
export function checkout(feature: string, key: string, options?: Options): Promise<Seat>;

/**
 * Checks out seats of one feature for offline use on this machine, or renews them. `checkout` then needs no
 * server. Resolves to the number of milliseconds until the seats expire.
 */
export function takeOffline(feature: string, key: string, options?: OfflineOptions): Promise<number>;

/** Returns this machine's offline seats of a feature to the pool. Close the seats that use them first. */
export function returnOffline(feature: string, settings?: Settings): Promise<void>;

/** Activates this machine with a pasted key, at the vendor's service at `url`. `checkout` then needs no server. */
export function activate(feature: string, key: string, activationKey: string, url: string, settings?: Settings): Promise<void>;

/** Releases this machine, so that its activation key works on another one. */
export function deactivate(feature: string, settings?: Settings): Promise<void>;

/** Returns this machine's ID, which the vendor needs to issue a node-locked license. */
export function machineId(): string;

/** How the client connects to the pool and identifies itself. */
export interface Settings {
  /** Comma-separated server URLs. Default: the environment variable LICRAFT_SERVERS, or else connection files. */
  servers?: string;
  /** The access token. Default, unless `servers` is set: LICRAFT_TOKEN, or else the connection file's. */
  token?: string;
  /**
   * A node-locked or trial license: text that contains license codes, or a path. LICRAFT_LICENSE and the standard
   * directories are searched too.
   */
  license?: string;
  /** A PEM file of CA certificates for HTTPS. Default: LICRAFT_CA. */
  ca_file?: string;
  /** An HTTP proxy, as `http://[user:password@]host:port`, or "" for none. Default: LICRAFT_PROXY. */
  proxy?: string;
  /** How many seconds to keep trying to reacquire the seat after it expires. */
  grace?: number;
  /** The name that administrators see. Default: LICRAFT_APP, or else the script's file name. */
  app?: string;
  user?: string;
  host?: string;
  project?: string;
  display?: string;
  /** A secret known to all applications that share a seat through the license option `share=id`. */
  client_id?: string;
}

export interface SeatRequest extends Settings {
  count?: number;
  /** The application's version. */
  version?: string;
  /** Options that the license must have, such as `{ edition: 'pro' }`. */
  options?: Record<string, string>;
}

export interface Options extends SeatRequest {
  /** Further features to accept, in order of preference. `Seat.feature` says which one was granted. */
  alternatives?: readonly string[];
  /** How many milliseconds to wait for free seats or a reachable server. */
  wait?: number;
  onQueued?: (place: number) => void;
  /** Cancels the wait. */
  signal?: AbortSignal;
}

export interface OfflineOptions extends SeatRequest {
  /** How many milliseconds to keep the seats. Default: the pool's default duration. */
  duration?: number;
}

/** A number of units of a counted feature. */
export interface FeatureCount {
  feature: string;
  count: number;
}

/** A seat's events and their listeners. */
export interface SeatEvents {
  /** The seat expires in `left` milliseconds unless it is renewed. Save the user's work. */
  warning: (left: number) => void;
  /** The previous warning no longer applies. */
  resumed: () => void;
  /** Another user is asking for the seat, which remains valid. Show the text to the user. */
  asked: (text: string) => void;
  /** The CA certificate expires within 30 days: show or log the text. Reported at most once a day. */
  caExpiring: (text: string) => void;
  /** The seat was lost permanently. */
  lost: (why: LicraftError) => void;
}

/** Checked-out seats. They do not keep the process alive. */
export interface Seat extends EventEmitter {
  /**
   * Whether the seat may be used right now. Never blocks. It is also false while an expired seat is being
   * reacquired, so use `ensureAsync` or the `lost` event to decide whether to give up.
   */
  readonly valid: boolean;
  /** How many milliseconds the seat stays valid if it cannot be renewed. Never blocks. */
  readonly remaining: number;
  /** The name of the server that holds the checkout. */
  readonly server: string;
  /** The feature that was granted, which may be one of the alternatives. Empty after `close`. */
  readonly feature: string;
  /** Where the seat comes from. Empty after `close`. */
  readonly licenseModel: 'trial' | 'node-locked' | 'offline' | 'pool' | '';
  /**
   * Returns the units that the seat has cost, or undefined if it was not paid with another feature. `feature`
   * selects one feature of a multi-feature checkout.
   */
  paid(feature?: string): FeatureCount | undefined;
  /**
   * Resolves if the seat is valid, and rejects with a LicraftError if it is lost or closed. While an expired
   * seat is being reacquired, it waits for the outcome without blocking the event loop.
   */
  ensureAsync(options?: { signal?: AbortSignal }): Promise<void>;
  /**
   * Returns a property of the seat: "id", "version", "expires", "options", "option.NAME", "until",
   * "ca_warning" or "renewal_problem".
   */
  text(name: string, feature?: string): string | undefined;
  /** Marks the seat as idle or as in use again. The pool may reclaim idle seats. */
  idle(idle: boolean): void;
  /** Checks in the seats, within about 3 s. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
  on<E extends keyof SeatEvents>(event: E, listener: SeatEvents[E]): this;
  once<E extends keyof SeatEvents>(event: E, listener: SeatEvents[E]): this;
  off<E extends keyof SeatEvents>(event: E, listener: SeatEvents[E]): this;
  addListener<E extends keyof SeatEvents>(event: E, listener: SeatEvents[E]): this;
  removeListener<E extends keyof SeatEvents>(event: E, listener: SeatEvents[E]): this;
}

/** The reason that a request failed or a seat was lost. */
export class LicraftError extends Error {
  code: 'no_seats' | 'unknown_feature' | 'not_licensed' | 'not_authorized' | 'not_proved' | 'invalid'
    | 'unavailable' | 'denied' | 'lost' | 'failed';
}
