#!/usr/bin/env python3
"""Compresses the layers of an image again, which makes them a tenth smaller: compress.py LAYOUT."""

import gzip
import hashlib
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

LAYOUT = Path(sys.argv[1])


def place(descriptor: dict[str, Any]) -> Path:
    return LAYOUT / "blobs" / descriptor["digest"].replace(":", "/")


def replace(descriptor: dict[str, Any], content: bytes) -> None:
    """Gives the blob of a descriptor another content, and with it another name."""
    place(descriptor).unlink()
    descriptor.update(digest=f"sha256:{hashlib.sha256(content).hexdigest()}", size=len(content))
    place(descriptor).write_bytes(content)


def main() -> None:
    index = json.loads((LAYOUT / "index.json").read_text())
    for descriptor in index["manifests"]:
        manifest = json.loads(place(descriptor).read_text())
        for layer in manifest["layers"]:
            files = gzip.decompress(place(layer).read_bytes())
            replace(layer, subprocess.check_output(["libdeflate-gzip", "-12", "-c"], input=files))
        replace(descriptor, json.dumps(manifest).encode())
    (LAYOUT / "index.json").write_text(json.dumps(index))


if __name__ == "__main__":
    main()
