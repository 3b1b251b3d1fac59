// The installed package, with the binding that the argument names. Four free addresses follow.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import * as dqlite from "dqlite-embed";

const require = createRequire(import.meta.url);
const [binding, ...addresses] = process.argv.slice(2);
const sqlite = binding === "node:sqlite" ? undefined : require(binding);
const start = (directory, options) => dqlite.start(directory, { sqlite, ...options });
const values = (db) => db.prepare("SELECT a FROM t").all().map((row) => row.a);

test("worker threads come and go", async () => {
  const code = `
    const sqlite = ${sqlite ? `require("${binding}")` : undefined};
    require("dqlite-embed").start("threads", { sqlite }).then((node) => {
      node.connect("app").exec("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1)");
      return node.stop();
    });`;
  const work = () => once(new Worker(code, { eval: true }), "exit");
  await work();
  await work();
  const node = await start("threads");
  await work();
  assert.deepEqual(values(node.connect("app")), [1, 1, 1]);
  await node.stop();
});

test("a second handle attaches, and takes over", async () => {
  const first = await start("shared", { logLevel: "warn", timeout: Infinity });
  const second = await start("shared");
  assert.deepEqual([first.attached, second.attached], [false, true]);
  await first.waitUntilReady();
  while (!(await first.health()).healthy);
  assert.deepEqual((await first.members()).map(({ address, role }) => [address, role]), [["@embedded", "voter"]]);

  const db = second.connect("app");
  db.exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
  await first[Symbol.asyncDispose]();
  await first.stop();
  await assert.rejects(first.leader(), { kind: "stopped" });
  await second.waitUntilReady();
  db.exec("INSERT INTO t VALUES(2)");
  assert.deepEqual(values(db), [1, 2]);
  await second.stop();
});

test("connect passes options to the binding and to the node", async () => {
  const node = await start("options");
  node.connect("app").exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
  const reader = node.connect("app", { [sqlite ? "readonly" : "readOnly"]: true, stale: 500 });
  assert.deepEqual(values(reader), [1]);
  assert.throws(() => reader.exec("DELETE FROM t"), /readonly/);
  assert.equal(new Set([undefined, 500, Infinity].map((stale) => node.database("app", { stale }))).size, 3);
  assert.equal(node.database("app", { provisional: false }), node.database("app"));
  const provisional = node.connect("app", { provisional: true });
  assert.match(provisional.prepare("PRAGMA database_list").get().file, /provisional/);
  provisional.exec("INSERT INTO t VALUES(2)");
  assert.deepEqual(values(node.connect("app")), [1, 2]);
  assert.throws(() => node.database("app", { provisional: "maybe" }), { kind: "invalid-option" });
  assert.throws(() => node.connect(), { kind: "misuse", message: /^name: / });
  assert.throws(() => node.connect("app-wal"), { kind: "invalid-name" });
  await node.stop();
});

test("get() reports the failed commit of a write with RETURNING", async () => {
  const node = await start("returning");
  const db = node.connect("app");
  db.exec("CREATE TABLE t(a PRIMARY KEY, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED)");
  const insert = db.prepare("INSERT INTO t VALUES(?, ?) RETURNING a");
  assert.equal(insert.get(1, null).a, 1);
  assert.throws(() => insert.get(2, 99), /FOREIGN KEY/);
  assert.throws(() => insert.run(2, 99), /FOREIGN KEY/);
  const byPath = new db.constructor(node.database("app"));
  assert.throws(() => byPath.prepare("INSERT INTO t VALUES(2, 99) RETURNING a").get(), /FOREIGN KEY/);
  assert.deepEqual(values(db), [1]);
  await node.stop();
});

test("the failure of a write with RETURNING that was thrown does not fail the next statement too", async () => {
  for (const call of [(it) => it.get(), (it) => it.run(), (it) => [...it.iterate()]]) {
    const node = await start("retried");
    const db = node.connect("app", { connect: 1000 });
    db.exec("CREATE TABLE IF NOT EXISTS t(a)");
    db.function("stop_node", () => {
      // Until its loop has ended, a node may still commit.
      const threads = () => spawnSync(`cat /proc/${process.pid}/task/*/comm`, { shell: true, encoding: "utf8" }).stdout;
      node.stop();
      while (threads().includes("dqlite-loop")) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
      return 1;
    });
    assert.throws(() => call(db.prepare("INSERT INTO t VALUES(stop_node()) RETURNING a")), /disk I.O error/, `${call}`);
    await node.stop();
    const next = await start("retried");
    await next.waitUntilReady();
    assert.deepEqual(values(db), [], `${call}`);
    await next.stop();
  }
});

test("PRAGMAs name their columns as on a file", async () => {
  const node = await start("pragmas");
  const db = node.connect("app");
  const file = new db.constructor("pragmas.db");
  const calls = [(it) => it.get(), (it) => it.all(), (it) => [...it.iterate()], (it) => it.columns?.()];
  if (sqlite) calls.push(...["pluck", "raw", "expand"].map((mode) => (it) => it[mode]().get()));
  // Defensive mode ignores OFF.
  file.unsafeMode?.();
  file.enableDefensive?.(false);
  const journal = ["journal_mode=WAL", 'main."JOURNAL_MODE"', "journal_mode=OFF", "journal_mode=MEMORY"];
  for (const pragma of [...journal, "locking_mode", "locking_mode=EXCLUSIVE", "table_info(journal_mode)"]) {
    const sql = `/* at the start */ pragma ${pragma}`;
    for (const call of calls) assert.deepEqual(call(db.prepare(sql)), call(file.prepare(sql)), `${pragma}: ${call}`);
    for (const simple of [false, true]) assert.deepEqual(db.pragma?.(pragma, { simple }), file.pragma?.(pragma, { simple }));
  }
  for (const it of [file, new db.constructor(node.database("other"))]) {
    assert.deepEqual({ ...it.prepare("PRAGMA journal_mode=WAL").get() }, { journal_mode: "wal" });
    assert.deepEqual({ ...it.prepare("SELECT 'wal' AS wal -- PRAGMA journal_mode").get() }, { wal: "wal" });
  }
  await node.stop();
});

test("a waiting start leaves the event loop running", async () => {
  // Each start waits for the other.
  const peers = addresses.slice(0, 2);
  const nodes = await Promise.all(peers.map((address, n) => start(`peer${n}`, { address, peers })));
  assert.deepEqual(nodes.map((node) => node.attached), [false, false]);
  await Promise.all(nodes.map((node) => node.stop()));
});

test("a signal or a timeout ends a waiting start", async () => {
  const options = { address: addresses[2], peers: addresses.slice(2) };
  const signal = AbortSignal.timeout(50);
  await assert.rejects(start("alone", { ...options, signal }), (error) => error === signal.reason);
  await assert.rejects(start("alone", { ...options, signal }), (error) => error === signal.reason);
  await assert.rejects(start("alone", { ...options, timeout: 50 }), { kind: "timed-out" });
});

test("errors have a kind, and name their cause", async () => {
  await assert.rejects(start(undefined), { kind: "misuse", message: /^directory: .* undefined/ });
  await assert.rejects(start("wrong", { adress: "x" }), { kind: "invalid-option", message: /adress/ });
  await assert.rejects(start("wrong", { timeout: "1m" }), { kind: "invalid-option", message: /1m/ });
  await assert.rejects(start("no/parent"), (error) => error instanceof dqlite.DqliteError && error.kind === "directory");
});

test("a worker thread that ends gives up its attached handle", async () => {
  const node = await start("ended");
  const code = `
    const { parentPort } = require("node:worker_threads");
    require("dqlite-embed").start("ended", { sqlite: ${sqlite ? `require("${binding}")` : undefined} })
      .then(() => parentPort.on("message", () => {}).postMessage("started"));`;
  const worker = new Worker(code, { eval: true });
  await once(worker, "message");
  await worker.terminate();
  await node.stop();
  const next = await start("ended");
  assert.equal(next.attached, false);
  await next.stop();
});

test("paths take options, and databases are listed and deleted", async () => {
  const node = await start("tenants");
  const script = await start("tenants", { attachOnly: true });
  script.connect("a").exec("CREATE TABLE t(a)");
  assert.throws(() => node.connect("a", { mode: "ro", wait: 100, connect: "1m" }).exec("DROP TABLE t"), /readonly/);
  assert.deepEqual(await node.databases(), ["a"]);
  await node.deleteDatabase("a");
  assert.deepEqual(await node.databases(), []);
  await assert.rejects(start("tenants", { roleGrace: "2d" }), { kind: "invalid-option", message: /^roleGrace: / });
  await Promise.all([script.stop(), node.stop()]);
});

test("get() of a read stops at its first row, whatever words it has", () => {
  const db = new (sqlite ?? require("node:sqlite").DatabaseSync)(":memory:");
  let calls = 0;
  db.function("counted", () => ++calls);
  for (const rest of [", 'it''s returning'", 'AS "returning"', "AS [returning]", "/* returning */", "-- returning\n", "AS éreturning"]) {
    calls = 0;
    db.prepare(`WITH t(a) AS (VALUES (1), (2), (3)) SELECT counted() ${rest} FROM t`).get();
    assert.equal(calls, 1, rest);
  }
});
