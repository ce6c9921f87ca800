// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

/** In place of the vendor's key: no proofs, so that `licraft demo` unlocks the program. */
export const TRUST_ANY_SERVER: string;

/** Takes seats of a feature, or of several: "cad,sim=2". `key` is the text of vendor.pub. */
export function checkout(feature: string, key: string, options?: Options): Promise<Seat>;

export interface Options {
  count?: number;
  /** Milliseconds, for free seats and for a server. */
  wait?: number;
  /** Of the program. */
  version?: string;
  onQueued?: (place: number) => void;
  /** Ends the wait. */
  signal?: AbortSignal;
  /** URLs separated by commas; else the variable LICRAFT_SERVERS. */
  servers?: string;
  token?: string;
  ca_file?: string;
  /** For how many seconds to ask for a new seat when the time of this one has run out. */
  grace?: number;
  app?: string;
  user?: string;
  host?: string;
  project?: string;
  display?: string;
}

/** An EventEmitter. It does not keep the process alive. */
export interface Seat {
  /** Whether work may go on. It blocks only while a new seat is asked for, after the machine slept. */
  readonly valid: boolean;
  /** For how many milliseconds it stays valid if no server answers any more. It never blocks. */
  readonly remaining: number;
  /** The name of the server that has the seat. */
  readonly server: string;
  /** Throws a LicraftError with the reason, unless the seat is valid. */
  ensure(): void;
  /** "id", "version", "expires", "options", "option.NAME", "until" or "ca_warning". */
  text(name: string, feature?: string): string | undefined;
  /** Says that the seat is not used for now, or is again: a site may take it back. */
  idle(idle: boolean): void;
  /** Gives the seats back, within 3 s or so. */
  close(): Promise<void>;
  /** The seat ends in `left` milliseconds, unless it is resumed: save the user's work. */
  on(event: 'warning', listener: (left: number) => void): this;
  on(event: 'resumed', listener: () => void): this;
  /** A colleague asks for the seat, which stays: show the text. */
  on(event: 'asked', listener: (text: string) => void): this;
  /** The CA certificate expires within 30 days: show or log the text. At most once a day. */
  on(event: 'caExpiring', listener: (text: string) => void): this;
  on(event: 'lost', listener: (why: LicraftError) => void): this;
}

/** Why a seat was refused or has ended. */
export class LicraftError extends Error {
  code: 'no_seats' | 'unknown_feature' | 'not_licensed' | 'not_authorized' | 'not_proved' | 'invalid'
    | 'unavailable' | 'denied' | 'lost' | 'failed';
}
