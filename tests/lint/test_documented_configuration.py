"""Every TOML block in the user documentation loads without errors."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from neuro.config import load_config
from neuro.errors import ConfigError
from tests.support.repository import ROOT, name_of

if TYPE_CHECKING:
    from pathlib import Path

TOML_BLOCK = re.compile(r"^ *```toml\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
FILE_OPTION = re.compile(r'^( *\w*file = )"[^"]*"', re.MULTILINE)
DOCUMENTS = [
    document
    for document in (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")))
    if not document.is_relative_to(ROOT / "docs/development") and "```toml" in document.read_text()
]
SITE = '[[site]]\nhosts = ["example.org"]\norigins = ["http://127.0.0.1:9000"]\n'


def complete_example(block: str, directory: Path) -> str:
    """Add a site to a fragment that needs one, and point its file options at a real file."""
    secret = directory / "secret"
    secret.write_text("name:a-password-of-sufficient-length\n")
    secret.chmod(0o600)
    text = FILE_OPTION.sub(rf'\1"{secret}"', block)
    credentials = directory / "credentials"
    credentials.write_text("aws_access_key_id = a\naws_secret_access_key = b\n")
    text = text.replace(f'credentials_file = "{secret}"', f'credentials_file = "{credentials}"')
    return SITE + text if "[site." in text and "[[site]]" not in text else text


@pytest.mark.slow
@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_toml_examples_load(document: Path, tmp_path: Path) -> None:
    file = tmp_path / "neurocache.toml"
    problems = {}
    for block in TOML_BLOCK.findall(document.read_text()):
        file.write_text(complete_example(block, tmp_path))
        try:
            load_config({"--data": str(tmp_path)}, {}, config_file=file)
        except ConfigError as error:
            problems[block] = error.faults
    assert not problems
