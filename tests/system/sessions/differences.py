"""Where our answers differ from the packaged C library's, and why that is right. docs/reference/compatibility.md tells users the same."""
import collections
import re
import struct

import wire_client

Reason = collections.namedtuple("Reason", "name ends")


def without_padding(header, body):
    """The message with zeros behind its blobs: what the C library leaves there is chance."""
    if header[4] != 7:
        return header + body
    reader, data = wire_client.Reader(body), bytearray(body)
    columns = reader.u64()
    for _ in range(columns):
        reader.text()
    while columns and reader.left() > 8:
        types = reader.take((columns + 15) // 16 * 8)
        for at in range(columns):
            code = types[at // 2] >> (4 * (at % 2)) & 15
            if code == wire_client.BLOB:
                size = reader.u64()
                end = reader.at + size
                reader.take(size + -size % 8)
                data[end:reader.at] = bytes(reader.at - end)
            elif code in (wire_client.TEXT, wire_client.ISO8601):
                reader.text()
            else:
                reader.take(8)
    return header + bytes(data)


def messages(answer):
    at = 0
    while at < len(answer):
        size = 8 + 8 * struct.unpack_from("<I", answer, at)[0]
        yield answer[at:at + 8], answer[at + 8:at + size]
        at += size


def cells(answer):
    """(type, value) of each value in the messages of a result."""
    return [cell for message in messages(answer) for row in wire_client.decode_response(*message)["rows"] for cell in row]


def has_only_cut_texts(theirs, ours):
    """Whether two results differ in nothing but texts that C ends at a NUL, and that are blobs here."""
    if any(header[4] != 7 for header, _ in messages(theirs + ours)):
        return False
    in_c, here = cells(theirs), cells(ours)
    different = [pair for pair in zip(in_c, here) if pair[0] != pair[1]]
    return len(in_c) == len(here) and different and all(
        code in (wire_client.TEXT, wire_client.ISO8601) and own == wire_client.BLOB
        and whole.startswith(cut.encode("utf-8", "surrogateescape") + b"\0")
        for (code, cut), (own, whole) in different)


def has_bad_value(what, request):
    """Whether an exec or exec_sql has a value that no statement could bind."""
    if " cut" in what:
        return True
    reader = wire_client.Reader(request[16:])
    if what.startswith("exec_sql"):
        reader.text()
    return reader.left() and wire_client.UNIXTIME in reader.take(int.from_bytes(reader.take(4 if request[5] else 1), "little"))


def readable(answer):
    if isinstance(answer, str):
        return answer
    try:
        text = " ".join(str(wire_client.decode_response(*message)) for message in messages(answer))
    except (ValueError, IndexError, struct.error) as error:
        text = f"({error}) {answer.hex()}"
    return text[:700]


def readable_request(what, data):
    return repr(data[8:].strip(b"\0"))[:500]


def failure(answer):
    """(code, message) of a failure."""
    if isinstance(answer, str) or answer[4] != 0:
        return None
    try:
        said = wire_client.decode_response(answer[:8], answer[8:])
        return said["code"], said["message"]
    except (ValueError, IndexError, struct.error):
        return None


LOCKED = (5, "database is locked")
# What is said of a schema.
STALE = re.compile("^no such|already exists|already another|has .* columns? but|has no column named|^duplicate column|^there is already|^foreign key mismatch")
LATE = Reason("C says the same when asked again", False)


def reason(what, request, earlier, theirs, ours):
    """Why these answers to a request may differ, or None. `earlier`: all that was sent in this session before."""
    if theirs in ("died", "silent"):
        return Reason(f"C {'dies' if theirs == 'died' else 'does not answer'}", True)
    if isinstance(theirs, str) or isinstance(ours, str):
        return None
    if theirs[4] == 0 and ours[4] == 0 and len(theirs) > len(ours) and theirs.endswith(ours[8:]):
        return Reason("an error in the middle of a query is malformed in C", False)
    c, here = failure(theirs), failure(ours)
    if here and "contains a NUL" in here[1] and " and more" in what:
        return Reason("zeros after the parameters may be a value whose place the rest of a text has taken", True)
    if here == (1, "bind parameters") and what.startswith("exec") and has_bad_value(what, request):
        return Reason("a value that cannot be bound fails an exec before anything runs, even if it is surplus", True)
    if has_only_cut_texts(theirs, ours):
        return Reason("C ends a stored text at its first NUL", False)
    if c and here:
        if c == (1, "nonempty statement tail") and what.startswith("query_sql") and here[0] != 0:
            return Reason("a query that writes while another connection does: C tells of a tail that is not there", False)
        if here == LOCKED and c[0] == 1:
            return Reason("a writer waits for its turn before its statement is looked at: the other one may make the table", False)
        if c[0] == here[0] == 1 and (STALE.search(c[1]) or STALE.search(here[1])):
            return Reason("C goes by the schema as it was when it compiles", False)
        if {c[0], here[0]} == {5, 517}:
            return Reason("a reader with old data that would write while another connection does is told one or the other", False)
        if here == (10, "leader exec failed") and what.startswith("query"):
            return Reason("values that cannot be bound to a query: C tells the error before, if there was one", False)
        if c == (10, "leader exec failed") and what.split()[0] == "query" and here[0] == 1 and STALE.search(here[1]):
            return Reason("a prepared query that no longer compiles, with values that cannot be bound: C tells of the values", False)
    if what.startswith("prepare") and not c and here and STALE.search(here[1]):
        return Reason("C prepares by the schema as it was", True)
    if here == LOCKED and not c and b"REINDEX" in request:
        return Reason("the same, where there is nothing to index", True)
    if c in (LOCKED, (1, "nonempty statement tail")) and b"journal_mode" in request:
        return Reason("PRAGMA journal_mode needs no lock here", False)
    if c in (LOCKED, (1, "nonempty statement tail")) and b"TEMP" in earlier:
        return Reason("who changes temporary tables only is in nobody's way", True)
    if c and c[0] == 1 and not here and re.match("foreign key mismatch|(missing|unknown) datatype", c[1]):
        return Reason("C goes by the schema as it was when it compiles", True)
    if c == (517, "database is locked") and (not here or here[1].startswith("cannot start a transaction")):
        return Reason("a transaction that has read nothing but the schema, which is still the same, may write", True)
    return None
