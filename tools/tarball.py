"""Writes .tar.gz files that depend only on their content."""

import gzip
import io
import tarfile
from collections.abc import Container, Mapping
from pathlib import Path

# The date that npm gives to all files. Some tools refuse dates before 1980.
MODIFIED = 499162500


def write_tarball(path: Path, top: str, files: Mapping[str, bytes], programs: Container[str], level: int = 6) -> None:
    """Puts the files into the folder `top`. Those in `programs` are executable."""
    with gzip.GzipFile(path, "wb", level, mtime=0) as stream, tarfile.open(fileobj=stream, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(f"{top}/{name}")
            entry.size, entry.mtime, entry.mode = len(content), MODIFIED, 0o755 if name in programs else 0o644
            archive.addfile(entry, io.BytesIO(content))
