// The package's API, which types.d.ts documents.
"use strict";
/** @import * as api from "./types" */

const { isMainThread } = require("node:worker_threads");
const { correctBinding } = require("./corrections");
const { DqliteError, Library } = require("./library");

/**
 * @template {api.Binding} B
 * @implements {api.Node<B>}
 */
class Node {
  #Sqlite;
  #library;
  #handle;
  /** @type {Promise<unknown> | undefined} */
  #stopping;

  /**
   * @param {B} Sqlite
   * @param {InstanceType<typeof Library>} library
   * @param {number} handle
   */
  constructor(Sqlite, library, handle) {
    this.#Sqlite = Sqlite;
    this.#library = library;
    this.#handle = handle;
  }

  get attached() {
    return Boolean(this.#library.call("attached", this.#handle));
  }

  /**
   * @param {string} name
   * @param {api.DatabaseOptions} [options]
   */
  connect(name, { provisional, stale, mode, wait, connect, ...options } = {}) {
    const path = this.database(name, { provisional, stale, mode, wait, connect });
    // The default busy handler of better-sqlite3 would take precedence over `wait`.
    return /** @type {InstanceType<B>} */ (new this.#Sqlite(path, wait === undefined ? options : { timeout: 0, ...options }));
  }

  /**
   * @param {string} name
   * @param {api.DatabaseOptions} [options]
   */
  database(name, { provisional, stale, mode, wait, connect } = {}) {
    const options = {
      mode,
      stale: duration("stale", stale),
      wait: duration("wait", wait),
      connect: duration("connect", connect),
      provisional: provisional || undefined,
    };
    checkString("name", name);
    return this.#library.call("database", this.#handle, name, JSON.stringify(options));
  }

  databases() {
    return this.#ask("databases");
  }

  /** @param {string} name */
  async deleteDatabase(name) {
    checkString("name", name);
    await this.#library.callAsync("delete_database", [this.#handle, name]);
  }

  /** @param {api.WaitOptions} [options] */
  async waitUntilReady({ timeout, signal } = {}) {
    await this.#library.callAsync("ready", [this.#handle, seconds("timeout", timeout) ?? Infinity], signal);
  }

  health() {
    return this.#ask("health");
  }

  leader() {
    return this.#ask("leader");
  }

  members() {
    return this.#ask("members");
  }

  async stop() {
    await (this.#stopping ??= this.#library.callAsync("stop", [this.#handle]));
  }

  [Symbol.asyncDispose]() {
    return this.stop();
  }

  /** @param {string} question */
  async #ask(question) {
    return JSON.parse(await this.#library.callAsync(question, [this.#handle]));
  }
}

/** @type {typeof api.start} */
const start = async (directory, { sqlite, signal, timeout, ...options } = {}) => {
  checkString("directory", directory);
  const Sqlite = /** @type {NonNullable<typeof sqlite>} */ (sqlite ?? builtInBinding());
  const json = JSON.stringify({ ...options, timeout: seconds("timeout", timeout) });
  const library = new Library(Sqlite);
  correctBinding(Sqlite);
  const handle = await library.callAsync("start", [directory, json], signal);
  // A worker that is terminated runs no more JavaScript.
  if (!isMainThread) library.call("detach_with_thread", handle);
  return new Node(Sqlite, library, handle);
};

/** @returns {api.Binding} */
function builtInBinding() {
  try {
    return require("node:sqlite").DatabaseSync;
  } catch (cause) {
    const remedy = "pass the class Database of better-sqlite3 as the option sqlite";
    throw new DqliteError("invalid-option", `Node.js ${process.version} has no node:sqlite: ${remedy}`, { cause });
  }
}

/**
 * The binding's own error would name a parameter of a statement that the caller never sees.
 * @param {string} argument
 * @param {unknown} value
 */
function checkString(argument, value) {
  if (typeof value !== "string") throw new DqliteError("misuse", `${argument}: expected a string, found ${typeof value}`);
}

/**
 * @param {string} option
 * @param {number | undefined} milliseconds
 */
function seconds(option, milliseconds) {
  if (milliseconds === undefined) return undefined;
  if (typeof milliseconds !== "number" || !(milliseconds >= 0)) {
    throw new DqliteError("invalid-option", `${option}: expected a number of milliseconds, found ${milliseconds}`);
  }
  // JSON has no infinity.
  return Math.min(milliseconds, Number.MAX_SAFE_INTEGER) / 1000;
}

/**
 * A duration of a database's path.
 * @param {string} option
 * @param {number | string | undefined} value
 */
function duration(option, value) {
  if (value === Infinity && option !== "wait") return "forever";
  return typeof value === "string" ? value : seconds(option, value);
}

module.exports = { DqliteError, start };
