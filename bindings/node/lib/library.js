// Calls the SQL functions of the loadable library.
"use strict";
/** @import { Binding, ErrorKind } from "./types" */

const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");

const FILE = path.join(__dirname, "../native", `libdqliteembed.${process.platform === "darwin" ? "dylib" : "so"}`);
const POLL_MS_MAX = 32;

class DqliteError extends Error {
  /**
   * @param {ErrorKind} kind
   * @param {string} message
   * @param {ErrorOptions} [options]
   */
  constructor(kind, message, options) {
    super(message, options);
    this.name = "DqliteError";
    this.kind = kind;
  }
}

class Library {
  #connection;

  /** @param {Binding} Sqlite Each binding has its own SQLite, so the library is loaded through the program's. */
  constructor(Sqlite) {
    this.#connection = new Sqlite(":memory:", { allowExtension: true });
    this.#connection.loadExtension(FILE);
  }

  /**
   * Calls a function that returns at once.
   * @param {string} name
   * @param {...(string | number)} values
   */
  call(name, ...values) {
    try {
      return this.#connection.prepare(`SELECT dqlite_${name}(${values.map(() => "?").join()}) AS result`).get(...values).result;
    } catch (error) {
      // The library reports its errors as `KIND: text`.
      const parts = error instanceof Error && /^([a-z-]+): (.*)/s.exec(error.message);
      throw parts ? new DqliteError(parts[1], parts[2]) : error;
    }
  }

  /**
   * Calls a function on a thread of the library.
   * @param {string} name
   * @param {(string | number)[]} values
   * @param {AbortSignal} [signal]
   */
  async callAsync(name, values, signal) {
    signal?.throwIfAborted();
    const call = this.call("async", name, ...values);
    const cancel = () => this.call("cancel", call);
    signal?.addEventListener("abort", cancel);
    try {
      for (let pause = 1; ; pause = Math.min(2 * pause, POLL_MS_MAX)) {
        await sleep(pause);
        const result = this.call("await", call, 0);
        if (result !== null) return result;
      }
    } catch (error) {
      signal?.throwIfAborted();
      throw error;
    } finally {
      signal?.removeEventListener("abort", cancel);
    }
  }
}

module.exports = { DqliteError, Library };
