"""The words of which the clients make prompts, and the engines make responses."""

import json
import re
from pathlib import Path

from harness.processes import Testbed


def vocabulary(bed: Testbed) -> list[str]:
    """Return the words of the testbed's model."""
    return read_vocabulary(bed.tools / "model")


def read_vocabulary(model: Path) -> list[str]:
    """Return words of one token each, which are about as long as the tokens of prose."""
    tokenizer = json.loads((model / "tokenizer.json").read_text())
    tokens = tokenizer["model"]["vocab"]
    return sorted(token[1:] for token in tokens if re.fullmatch("Ġ[a-z]{2,4}", token))
