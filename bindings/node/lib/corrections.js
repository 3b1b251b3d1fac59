// Corrections of the bindings for replicated databases.
"use strict";

/** @type {WeakSet<object>} */
const corrected = new WeakSet();

/** Comments, strings and quoted names, which are skipped whole; then words and parameters; then a semicolon. */
const TOKENS = /--[^\n]*|\/\*[^]*?(?:\*\/|$)|'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|([:@#]?[\w$\u0080-\uffff]+)|;/g;

/** When a VFS answers a PRAGMA, SQLite names the column after the answer. No PRAGMA of a file has these columns. */
const PRAGMA_COLUMNS = new Map([["wal", "journal_mode"], ["off", "journal_mode"], ["exclusive", "locking_mode"]]);

/**
 * The codes with which a replicated commit fails, as better-sqlite3 and node:sqlite report them.
 * @type {[string, number][]}
 */
const COMMIT_CODES = [["SQLITE_ABORT", 4], ["SQLITE_BUSY", 5], ["SQLITE_NOMEM", 7], ["SQLITE_IOERR", 10], ["SQLITE_FULL", 13]];

/** The prototype of all iterators. */
const ITERATOR = Object.getPrototypeOf(Object.getPrototypeOf([].values()));

/**
 * It changes the class, since libraries open connections by path, and any connection can attach a replicated database.
 * @param {import("./types").Binding} Sqlite
 */
function correctBinding(Sqlite) {
  if (corrected.has(Sqlite)) return;
  corrected.add(Sqlite);
  const { prepare, pragma } = Sqlite.prototype;
  Sqlite.prototype.prepare = function (/** @type {string} */ sql, /** @type {unknown[]} */ ...options) {
    const statement = prepare.call(this, sql, ...options);
    // SQLite reserves that keyword, so only a write can have it.
    if (/returning/i.test(sql) && !statement.readonly && [...words(sql)].includes("returning")) reportFailedCommit(this, statement);
    if (/(journal|locking)_mode/i.test(sql) && words(sql).next().value === "pragma") renameColumn(statement);
    return statement;
  };
  // This method of better-sqlite3 does not call `prepare`.
  if (pragma) {
    Sqlite.prototype.pragma = function (/** @type {unknown[]} */ ...values) {
      const result = pragma.apply(this, values);
      return Array.isArray(result) ? result.map(renameKey) : result;
    };
  }
}

/**
 * The words of the first statement, in lower case.
 * @param {string} sql
 */
function* words(sql) {
  let hasBegun = false;
  for (const [token, word] of sql.matchAll(TOKENS)) {
    if (token === ";" && hasBegun) return;
    if (word === undefined) continue;
    hasBegun = true;
    yield word.toLowerCase();
  }
}

/**
 * Outside a transaction, a write with RETURNING commits after its last row. In both bindings `get()` stops at the first
 * row and ignores the result of the commit, so it would report a write that a leader change has lost.
 * @param {any} db
 * @param {any} statement
 */
function reportFailedCommit(db, statement) {
  const { all, run, iterate } = statement;
  statement.get = (/** @type {unknown[]} */ ...values) => statement.all(...values)[0];
  statement.all = (/** @type {unknown[]} */ ...values) => acknowledgeFailure(db, () => all.apply(statement, values));
  statement.run = (/** @type {unknown[]} */ ...values) => acknowledgeFailure(db, () => run.apply(statement, values));
  statement.iterate = (/** @type {unknown[]} */ ...values) => {
    const rows = iterate.apply(statement, values);
    const wrapper = { next: () => acknowledgeFailure(db, () => rows.next()), return: () => rows.return() };
    return Object.assign(Object.create(ITERATOR), wrapper);
  };
}

/**
 * Calls `work`. If that throws the failure of a commit, the program sees it, so its next statement need not repeat it.
 * @param {any} db
 * @param {() => unknown} work
 */
function acknowledgeFailure(db, work) {
  try {
    return work();
  } catch (/** @type {any} */ error) {
    // After another error, such as a wrong parameter, the failure of an earlier write may still be due.
    if (COMMIT_CODES.some(([name, code]) => (error?.errcode & 0xff) === code || error?.code?.startsWith?.(name))) {
      try {
        db.exec("PRAGMA dqlite_last_code = keep");
      } catch {
        // The program gets the failure twice.
      }
    }
    throw error;
  }
}

/** @param {any} statement A PRAGMA. */
function renameColumn(statement) {
  const { get, all, iterate, columns } = statement;
  statement.get = (/** @type {unknown[]} */ ...values) => renameKey(get.apply(statement, values));
  statement.all = (/** @type {unknown[]} */ ...values) => all.apply(statement, values).map(renameKey);
  statement.iterate = function* (/** @type {unknown[]} */ ...values) {
    for (const row of iterate.apply(statement, values)) yield renameKey(row);
  };
  const rename = (/** @type {{ name: string }} */ it) => Object.assign(it, { name: PRAGMA_COLUMNS.get(it.name) ?? it.name });
  statement.columns = () => columns.call(statement).map(rename);
}

/** @param {any} row An object, an array or a value, depending on the statement's mode. */
function renameKey(row) {
  // `expand()` of better-sqlite3 nests the columns.
  const fields = row?.$ ?? row ?? {};
  for (const [answer, name] of PRAGMA_COLUMNS) {
    if (Object.hasOwn(fields, answer)) {
      fields[name] = fields[answer];
      delete fields[answer];
    }
  }
  return row;
}

module.exports = { correctBinding };
