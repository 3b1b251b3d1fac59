// Outside a transaction, a write with RETURNING commits after its last row. In both bindings `get()` stops at the first
// row and ignores the result of the commit, so it would report a write that a leader change has lost.
"use strict";

/**
 * Makes `get()` run such statements to their end. A read that only contains the word still returns the same row.
 * @param {InstanceType<import("./types").Binding>} connection
 */
function reportFailedCommits(connection) {
  const prepare = connection.prepare;
  connection.prepare = (sql, ...options) => {
    const statement = prepare.call(connection, sql, ...options);
    if (/\breturning\b/i.test(sql) && !/^\s*select\b/i.test(sql)) {
      statement.get = (/** @type {unknown[]} */ ...values) => statement.all(...values)[0];
    }
    return statement;
  };
}

module.exports = { reportFailedCommits };
