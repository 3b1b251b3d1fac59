"""Workers whose own node helps to confirm their reads."""

from harness import free_address


def test_a_read_of_a_worker_takes_one_round_trip_on_each_of_three_voters(python):
    program = """
        import urllib.request
        peers, metrics = sys.argv[1:4], sys.argv[4:]
        hosts = [Agent() for _ in peers]
        starts = [f"(node := Node('d{n}', address={peers[n]!r}, peers={peers!r}, metrics={metrics[n]!r})).wait_until_ready(120)" for n in range(3)]
        threads = [threading.Thread(target=host, args=[start]) for host, start in zip(hosts, starts)]
        [it.start() for it in threads], [it.join() for it in threads]
        hosts[0]("until(lambda: [it.role for it in node.members()] == 3 * ['voter'])")
        hosts[0]("retry(lambda: run(node.database('app'), 'CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS n'))")
        readers = [Node(f"d{n}", attach_only=True).connect("app") for n in range(3)]
        fetch = urllib.request.build_opener(urllib.request.ProxyHandler({})).open

        def counts(db):
            pages = "".join(fetch(f"http://{address}/metrics").read().decode() for address in metrics)
            probed = sum(int(line.split()[-1]) for line in pages.splitlines() if line.startswith("dqlite_quorum_reads_total"))
            return counter(db, "begins"), counter(db, "position"), probed

        def costs(db, n):
            before = counts(db)
            assert db.execute("SELECT n FROM t").fetchall() == [(n,)]
            return [after - before for before, after in zip(before, counts(db))]

        numbers = iter(range(1, 1 << 20))

        def only_the_leader_probes():
            hosts[0](f"retry(lambda: run(node.database('app'), 'UPDATE t SET n = {(n := next(numbers))}'))")
            return sorted(costs(db, n) for db in readers) == [[0, 1, 0], [0, 1, 0], [0, 1, 1]]

        until(only_the_leader_probes)
        [host.kill() for host in hosts]
    """
    python(program, *(free_address() for _ in range(6)))
