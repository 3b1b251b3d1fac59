"""The untyped modules of `tools/` that the harness wraps."""

import importlib
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

sys.path.append(str(ROOT / "tools"))
library = importlib.import_module("library")
nodes = importlib.import_module("nodes")
wire_client = importlib.import_module("wire_client")
paired = importlib.import_module("paired")
