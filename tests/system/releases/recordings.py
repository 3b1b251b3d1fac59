"""recorded/ has samples of stored data for each release, and the list of the last release's interfaces.

Samples never change. They name the ports 9001 and 9100, which must be free if there are no network namespaces.
"""

import json
import os
import re
import shutil
from pathlib import Path
from unittest import mock

from harness import Failure, Installation
from releases import archives, embedded, feeds, interface_list, interfaces, samples

RECORDED = Path(__file__).resolve().with_name("recorded")
INTERFACES = RECORDED / "interfaces.txt"
KINDS = {
    "archive": archives.ArchiveSample,
    "archive-claims": archives.ClaimsSample,
    "archive-marks": archives.MarksSample,
    "diverged": samples.DivergedSample,
    "embedded": embedded.EmbeddedSample,
    "embedded-waiting": embedded.EmbeddedSample,
    "feed": feeds.FeedSample,
    "feed-buffer": feeds.BufferSample,
}


def without_settings():
    """A context without the variables of the library and its programs, since the samples state their own."""
    return mock.patch.dict(os.environ, {name: value for name, value in os.environ.items() if not re.match("LIBDQLITE_|DQLITE_(?!TEST_)", name)}, clear=True)


def release_name(installation: Installation, earlier_by: int = 0) -> str:
    """The name of the recordings of this build's release, or of an earlier one."""
    version = installation.run(installation.node_program, "--version")
    found = re.search(r" release (\d+)$", version)
    if not found:
        raise Failure(f"the number of a release expected, found {version!r}")
    launcher = installation.run(installation.prefix / "bin/dqlite-run", "--version").strip()
    if not launcher.endswith(found[0]):
        raise Failure(f"dqlite-run with{found[0]} expected, found {launcher!r}")
    return f"release-{int(found[1]) - earlier_by}"


def descriptions(folder: Path) -> dict[str, dict]:
    """Those of all samples in this folder, by name."""
    names = sorted({path.name.removesuffix(end) for end in (".json", ".tar.gz") for path in folder.glob(f"*{end}")})
    if not names:
        raise Failure(f"{folder} has no samples")
    return {name: json.loads((folder / f"{name}.json").read_bytes()) for name in names}


def load(folder: Path, name: str, installation: Installation, scratch: Path) -> samples.Sample:
    kind = json.loads((folder / f"{name}.json").read_bytes())["kind"]
    return KINDS.get(kind, samples.Sample)(folder / f"{name}.tar.gz", installation, scratch)


def record_samples(release: str, installation: Installation, scratch: Path) -> Path:
    """Returns a new folder with the samples of this build, each of which has been opened once."""
    folder = scratch / "recorded"
    folder.mkdir()
    for make in (samples.make, archives.make, feeds.make, embedded.make):
        samples.record(release, installation, make(installation, scratch), folder)
    for name in descriptions(folder):
        sample = load(folder, name, installation, scratch)
        sample.check_opens(sample.unpack(), {})
    return folder


def offered(installation: Installation, scratch: Path) -> set[str]:
    return interfaces.offered(installation, scratch, interface_list.read(INTERFACES).kept) | embedded.offered(installation, scratch)


def record(installation: Installation, scratch: Path) -> None:
    release = release_name(installation)
    listed = interface_list.read(INTERFACES)
    if listed.release == release:
        raise Failure(f"{release} is already recorded")
    folder = record_samples(release, installation, scratch)
    interface_list.write(folder / INTERFACES.name, release, listed.kept | offered(installation, scratch))
    for path in sorted(folder.iterdir()):
        print(shutil.copy(path, RECORDED))
