"""`make sbom`: renders the inventory as a software bill of materials in CycloneDX 1.6 JSON.

Some scanners ignore nested components, so the list is flat, and `dependencies` shows the nesting.
"""

from __future__ import annotations

import hashlib
import json
import sys
import uuid
from collections import defaultdict
from pathlib import Path
from typing import Any
from urllib.parse import quote

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "build"), str(ROOT / "packaging")]

import freeze  # noqa: E402
import inventory  # noqa: E402
import ml_bundle  # noqa: E402

import neuro  # noqa: E402
import notices  # noqa: E402


def describe(program: Path, frozen: Path, has_ml_bundle: bool) -> dict[str, Any]:
    """Return the reproducible SBOM of a single binary that was packed from `frozen`."""
    with program.open("rb") as content:
        digest = hashlib.file_digest(content, "sha256").hexdigest()
    components = inventory.read(frozen) + (
        inventory.read(ml_bundle.FOLDER) if has_ml_bundle else []
    )
    parts: dict[str, dict[str, Any]] = {}
    children, ancestors = defaultdict(set), ["neurocache"]
    for component, depth in notices.walk(components):
        part = _convert(component)
        parts[part["bom-ref"]] = parts.get(part["bom-ref"], {}) | part
        children[ancestors[depth]].add(part["bom-ref"])
        ancestors[depth + 1 :] = [part["bom-ref"]]
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "serialNumber": f"urn:uuid:{uuid.uuid5(uuid.NAMESPACE_URL, digest)}",
        "version": 1,
        "metadata": {
            "component": {
                "type": "application",
                "bom-ref": "neurocache",
                "name": "neurocache",
                "version": neuro.__version__,
                "hashes": [{"alg": "SHA-256", "content": digest}],
            }
        },
        "components": list(parts.values()),
        "dependencies": [{"ref": key, "dependsOn": sorted(children[key])} for key in children],
    }


def write(program: Path, *, has_ml_bundle: bool) -> Path:
    """Write the SBOM next to the binary, and return its path."""
    file = program.with_name(f"{program.name}.cdx.json")
    document = describe(program, freeze.PROGRAM.parent, has_ml_bundle)
    file.write_text(json.dumps(document, indent=1) + "\n")
    return file


def _convert(component: notices.Component) -> dict[str, Any]:
    name, version = component["name"], component.get("version") or component.get("version_min", "")
    purl = component.get("purl") or f"pkg:generic/{quote(name)}@{quote(version)}".rstrip("@")
    part: dict[str, Any] = {
        "type": "library",
        "bom-ref": purl,
        "name": name,
        "version": version,
        "purl": purl,
        "cpe": component.get("cpe"),
        "licenses": [{"license": {"name": component["license"]}}],
    }
    if digest := component.get("sha256"):
        part["hashes"] = [{"alg": "SHA-256", "content": digest}]
    if archive := component.get("archive"):
        part["description"] = f"Built from {archive}"
    if url := component.get("url"):
        part["externalReferences"] = [{"type": "distribution", "url": url}]
    if patches := component.get("patches"):
        diffs = ({"contentType": "text/x-diff", "content": patch["diff"]} for patch in patches)
        part["pedigree"] = {
            "patches": [{"type": "unofficial", "diff": {"text": diff}} for diff in diffs],
            "notes": f"Built with {', '.join(patch['name'] for patch in patches)}",
        }
    if "version_min" in component:
        part["properties"] = [{"name": "neurocache:version-is-lower-bound", "value": "true"}]
    return {key: value for key, value in part.items() if value}


if __name__ == "__main__":
    print(f"sbom: {write(ROOT / 'dist' / 'neurocache', has_ml_bundle=True)}")
