// Node.js client for the licraft floating-license server. index.d.ts documents the API.
//
// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

'use strict';

const { EventEmitter } = require('node:events');
const { basename } = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');
const { c, closeClient, newClient, report, reportAsync } = require('./native.js');

const TRUST_ANY_SERVER = 'trust any server';
const [NOTHING, WARNING, RESUMED, ENDED, QUEUED, ASKED, CA_EXPIRING] = [0, 3, 4, 5, 7, 8, 9];
const CODES = ['ok', 'no_seats', 'unknown_feature', 'not_licensed', 'not_authorized', 'not_proved',
  'invalid', 'unavailable', 'denied', 'lost', 'failed'];
const POLL_MS = 100;
const FEATURE_SIZE = 513;
const MACHINE_ID_SIZE = 88;

class LicraftError extends Error {
  name = 'LicraftError';

  constructor(why) {
    super(why.text);
    this.code = CODES[why.code];
  }
}

const failure = (code, text) => new LicraftError({ code: CODES.indexOf(code), text });

// Convert to a string, because koffi would treat a number as a pointer.
const text = (value) => value?.toString() ?? null;

// The library rejects 0.
const seatCount = (count) => ((count | 0) === count ? count : 0);

function optionLines(options) {
  if (options === undefined || options === null) return null;
  if (typeof options !== 'object' || Symbol.iterator in options) {
    throw failure('invalid', "options: expected an object, such as { edition: 'pro' }");
  }
  const lines = Object.entries(options).map(([name, value]) => {
    const line = `${name}=${value}`;
    if (text(value) === null || name.includes('=') || /[\n\0]/.test(line)) {
      throw failure('invalid', `options: ${JSON.stringify(name)} needs a name without "=" and a one-line value`);
    }
    return line;
  });
  return lines.join('\n') || null;
}

function alternativeList(alternatives) {
  if (alternatives === undefined || alternatives === null) return null;
  if (!Array.isArray(alternatives) || alternatives.some((name) => typeof name !== 'string')) {
    throw failure('invalid', "alternatives: expected an array of feature names, such as ['lite']");
  }
  return alternatives.join(',');
}

// In a packaged Electron application, argv[1] is an argument instead of the script.
function defaultApp() {
  return process.env.LICRAFT_APP || basename((!process.versions.electron && process.argv[1]) || process.execPath);
}

function openClient(key, { app, ...settings }) {
  const client = newClient();
  if (!client) throw failure('failed', 'no memory for a client');
  if (key !== TRUST_ANY_SERVER) c.set(client, 'vendor_key', String(key));
  c.set(client, 'app', text(app) ?? defaultApp());
  for (const [name, value] of Object.entries(settings)) c.set(client, name, text(value));
  return client;
}

function finish(client, seat) {
  c.release(seat);
  return closeClient(client);
}

// A timer polls for events, because a blocking call would occupy one of Node's four worker threads.
class Seat extends EventEmitter {
  #client; #seat; #timer;

  constructor(client, seat) {
    super();
    [this.#client, this.#seat] = [client, seat];
    this.#timer = setInterval(() => this.#emitNextEvent(), POLL_MS).unref();
  }

  #emitNextEvent() {
    const next = report(c.next, this.#client);
    if (next.event === WARNING) this.emit('warning', next.left);
    if (next.event === RESUMED) this.emit('resumed');
    if (next.event === ASKED) this.emit('asked', next.text);
    if (next.event === CA_EXPIRING) this.emit('caExpiring', next.text);
    if (next.event === ENDED) this.emit('lost', new LicraftError(next));
  }

  get valid() { return c.held(this.#seat, 0, null) === 1; }
  get remaining() { return report(c.held, this.#seat).left; }
  get server() { return report(c.held, this.#seat).server; }
  get feature() { return this.text('feature') ?? ''; }
  get licenseModel() { return this.text('model') ?? ''; }

  paid(feature) {
    const name = Buffer.alloc(FEATURE_SIZE);
    const count = c.paid(this.#seat, text(feature), name, name.length);
    return count < 0 ? undefined : { feature: name.toString('utf8', 0, name.indexOf(0)), count };
  }

  async ensureAsync({ signal } = {}) {
    for (;;) {
      const state = report(c.held, this.#seat);
      if (state.held) return;
      if (state.code) throw new LicraftError(state);
      await sleep(POLL_MS, null, { signal });
    }
  }

  text(name, feature) {
    for (let into = Buffer.alloc(256); ; into = Buffer.alloc(2 * into.length)) {
      const length = c.text(this.#seat, text(feature), text(name), into, into.length);
      if (length < into.length) return length < 0 ? undefined : into.toString('utf8', 0, length);
    }
  }

  idle(idle) { c.idle(this.#seat, idle ? 1 : 0); }

  close() {
    clearInterval(this.#timer);
    return finish(this.#client, this.#seat);
  }

  [Symbol.asyncDispose]() { return this.close(); }
}

async function checkout(
  feature, key, { count = 1, wait = 0, version, options, alternatives, onQueued, signal, ...settings } = {},
) {
  const client = openClient(key, settings);
  let seat = null;
  try {
    const waitMs = wait >= Number.MAX_SAFE_INTEGER ? -1 : Math.max(Math.ceil(wait) || 0, 0);
    const features = [text(feature), alternativeList(alternatives)];
    seat = c.request(client, ...features, seatCount(count), text(version), optionLines(options), waitMs, 0);
    if (!seat) throw failure('failed', 'no memory for a request');
    for (let pause = 1; ; pause = Math.min(2 * pause, POLL_MS)) {
      await sleep(pause, null, { signal });
      const next = report(c.next, client);
      if (next.code) throw new LicraftError(next);
      if (next.event !== NOTHING && next.event !== QUEUED) return new Seat(client, seat);
      if (next.place) onQueued?.(next.place);
    }
  } catch (error) {
    await finish(client, seat);
    throw error;
  }
}

async function callWithClient(key, settings, call, ...args) {
  const client = openClient(key, settings);
  try {
    const result = await reportAsync(call, client, ...args);
    if (result.code) throw new LicraftError(result);
    return result;
  } finally {
    await closeClient(client);
  }
}

async function takeOffline(feature, key, { count = 1, duration = 0, version, options, ...settings } = {}) {
  if (!(duration >= 0 && duration <= Number.MAX_SAFE_INTEGER)) {
    throw failure('invalid', `duration: expected milliseconds, found ${duration}`);
  }
  const request = [text(feature), seatCount(count), text(version), optionLines(options), Math.ceil(duration / 1000)];
  return (await callWithClient(key, settings, c.offlineTake, ...request)).left;
}

async function returnOffline(feature, settings = {}) {
  await callWithClient(TRUST_ANY_SERVER, settings, c.offlineReturn, text(feature));
}

async function activate(feature, key, activationKey, url, settings = {}) {
  await callWithClient(key, settings, c.activate, text(feature), text(activationKey), text(url));
}

async function deactivate(feature, settings = {}) {
  await callWithClient(TRUST_ANY_SERVER, settings, c.deactivate, text(feature));
}

function machineId() {
  const id = Buffer.alloc(MACHINE_ID_SIZE);
  return id.toString('utf8', 0, c.machineId(id, id.length));
}

module.exports = { checkout, takeOffline, returnOffline, activate, deactivate, machineId, LicraftError, TRUST_ANY_SERVER };
