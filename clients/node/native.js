// Loads the C library (licraft.h), and closes its clients when their thread ends.
//
// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

'use strict';

const { existsSync } = require('node:fs');
const { join } = require('node:path');
const { promisify } = require('node:util');
const koffi = require('koffi');

function libraryPath() {
  const [system, name] = { win32: ['win', 'licraft.dll'], darwin: ['osx', 'liblicraft.dylib'] }[process.platform]
    ?? [process.platform, 'liblicraft.so'];
  const platform = `${system}-${process.arch.replace('ia32', 'x86')}`;
  const file = join(__dirname, 'lib', platform, name);
  // The system's loader cannot read Electron's archives.
  const unpacked = file.replace(/\.asar(?=[\\/])/, '.asar.unpacked');
  if (existsSync(unpacked)) return unpacked;
  if (!existsSync(file)) throw new Error(`licraft: this package has no library for ${platform}`);
  throw new Error(`licraft: cannot load ${file} from an archive: add node_modules/licraft/lib to asarUnpack`);
}

const library = koffi.load(libraryPath());

const Report = koffi.struct({
  size: 'uint32', event: 'int32', code: 'int32', held: 'int32', tag: 'uint64', left: 'int64', ttl: 'int64',
  place: 'int32', days: 'int32', server: koffi.array('char', 136), text: koffi.array('char', 512),
});
const reportPointer = koffi.inout(koffi.pointer(Report));
const c = {
  new: library.func('licraft_new', 'void *', []),
  set: library.func('licraft_set', 'int32', ['void *', 'str', 'str']),
  request: library.func('licraft_request_any', 'void *', ['void *', 'str', 'str', 'int32', 'str', 'str', 'int64', 'uint64']),
  held: library.func('licraft_held', 'int32', ['void *', 'int64', reportPointer]),
  next: library.func('licraft_next', 'int32', ['void *', 'int64', reportPointer]),
  text: library.func('licraft_text', 'int32', ['void *', 'str', 'str', 'void *', 'int32']),
  paid: library.func('licraft_paid', 'int32', ['void *', 'str', 'void *', 'int32']),
  machineId: library.func('licraft_machine_id', 'int32', ['void *', 'int32']),
  idle: library.func('licraft_idle', 'int64', ['void *', 'int32']),
  offlineTake: library.func('licraft_offline_take', 'int32', ['void *', 'str', 'int32', 'str', 'str', 'int64', 'void *']),
  activate: library.func('licraft_activate', 'int32', ['void *', 'str', 'str', 'str', 'void *']),
  deactivate: library.func('licraft_deactivate', 'int32', ['void *', 'str', 'void *']),
  offlineReturn: library.func('licraft_offline_return', 'int32', ['void *', 'str', 'void *']),
  release: library.func('licraft_release', 'void', ['void *']),
  close: library.func('licraft_close', 'void', ['void *']),
};

/** Calls licraft_held or licraft_next, and returns its report. */
function report(call, handle, waitMs = 0) {
  const result = { size: koffi.sizeof(Report) };
  call(handle, waitMs, result);
  return result;
}

/** Runs a blocking function in Node's thread pool, and returns the report that is its last argument. */
async function reportAsync(call, ...args) {
  // Unlike an object, a buffer can still be filled in after its worker was terminated.
  const buffer = Buffer.alloc(koffi.sizeof(Report));
  buffer.writeUInt32LE(buffer.length);
  await promisify(call.async)(...args, buffer);
  return koffi.decode(buffer, Report);
}

// A terminated worker runs no more JavaScript, not even `exit` listeners, but Node still runs its native
// cleanup hooks. licraft_close has the signature of such a hook.
function cleanupHook(name) {
  try {
    const call = koffi.load(null).func(name, 'int', ['void *', 'void *', 'void *']);
    const [env, close] = [koffi.node.env, library.symbol('licraft_close')];
    return (client) => call(env, close, client);
  } catch {
    return () => {}; // This runtime does not export Node-API, so only the `exit` listener applies.
  }
}
const addCleanupHook = cleanupHook('napi_add_env_cleanup_hook');
const removeCleanupHook = cleanupHook('napi_remove_env_cleanup_hook');

// process.exit() skips cleanup hooks. koffi unloads the library at exit, so its threads must stop first.
const clients = new Set();
process.on('exit', () => {
  for (const client of clients) c.close(client);
});

/** Returns a new client, or null if out of memory. */
function newClient() {
  const client = c.new();
  if (client) {
    clients.add(client);
    addCleanupHook(client);
  }
  return client;
}

async function closeClient(client) {
  await promisify(c.close.async)(client);
  if (clients.delete(client)) removeCleanupHook(client);
}

module.exports = { c, closeClient, newClient, report, reportAsync };
