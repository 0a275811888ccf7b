"""dynamo_model.py DIR writes the tokenizer of Dynamo's mock engines and the timed vLLM, which need no weights."""

import json
import sys
from importlib import import_module
from pathlib import Path

# Only install.sh's environment has this package; the type checker runs without it.
hub = import_module("huggingface_hub")

TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
CONTEXT_TOKENS = 1 << 18  # more than any prompt of the traces has
# Dynamo's fast tokenizer lacks the original's further step, which splits digits.
BYTE_LEVEL = {
    "type": "ByteLevel",
    "add_prefix_space": False,
    "trim_offsets": True,
    "use_regex": True,
}
CHANGES: dict[str, dict[str, object]] = {
    "config.json": {"max_position_embeddings": CONTEXT_TOKENS},
    "tokenizer_config.json": {"model_max_length": CONTEXT_TOKENS},
    "tokenizer.json": {"pre_tokenizer": BYTE_LEVEL},
}


def main(folder: Path) -> None:
    """Download and change the files. Their folder gets its name only when it is complete."""
    partial = folder.with_name("partial")
    for name, changes in CHANGES.items():
        path = Path(hub.hf_hub_download(TOKENIZER, name, local_dir=partial))
        path.write_text(json.dumps(json.loads(path.read_text()) | changes))
    partial.rename(folder)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
