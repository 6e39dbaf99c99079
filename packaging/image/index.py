#!/usr/bin/env python3
"""Joins the images of several architectures under one tag, as an OCI image index: index.py OUT ARCHIVE..."""

import hashlib
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

INDEX_TYPE = "application/vnd.oci.image.index.v1+json"


def blob(layout: Path, descriptor: dict[str, Any]) -> Path:
    return layout / "blobs" / descriptor["digest"].replace(":", "/")


def index_of(manifests: list[dict[str, Any]]) -> bytes:
    return json.dumps({"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": manifests}).encode()


def join(layout: Path, archives: list[str]) -> None:
    images = []
    for archive in archives:
        # Blobs are named by their content, so only index.json is overwritten.
        subprocess.run(["tar", "-C", layout, "-xf", archive], check=True)
        [image] = json.loads((layout / "index.json").read_text())["manifests"]
        manifest = json.loads(blob(layout, image).read_text())
        config = json.loads(blob(layout, manifest["config"]).read_text())
        tag = image.pop("annotations")
        images.append({**image, "platform": {"architecture": config["architecture"], "os": config["os"]}})
    index = index_of(images)
    digest = f"sha256:{hashlib.sha256(index).hexdigest()}"
    descriptor = {"mediaType": INDEX_TYPE, "digest": digest, "size": len(index), "annotations": tag}
    blob(layout, descriptor).write_bytes(index)
    (layout / "index.json").write_bytes(index_of([descriptor]))


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as layout:
        join(Path(layout), sys.argv[2:])
        subprocess.run(["tar", "-C", layout, "-cf", sys.argv[1], "oci-layout", "index.json", "blobs"], check=True)


if __name__ == "__main__":
    main()
