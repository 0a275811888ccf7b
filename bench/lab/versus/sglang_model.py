"""sglang_model.py TOKENIZER DIR writes a model for SGLang: two layers of random weights.

TOKENIZER is the folder that model.py wrote, so all engines count tokens alike.
"""

import sys
from importlib import import_module
from pathlib import Path

# Only install.sh's environment has these packages; the type checker runs without them.
torch = import_module("torch")
transformers = import_module("transformers")


def main(source: Path, folder: Path) -> None:
    """Write the model. Its folder gets its name only when it is complete."""
    tokenizer = transformers.AutoTokenizer.from_pretrained(source)
    config = transformers.Qwen3Config(
        vocab_size=len(tokenizer),
        bos_token_id=tokenizer.bos_token_id,
        eos_token_id=tokenizer.eos_token_id,
        num_hidden_layers=2,
        hidden_size=64,
        intermediate_size=128,
        num_attention_heads=2,
        num_key_value_heads=2,
        head_dim=32,
    )
    torch.manual_seed(0)
    partial = folder.with_name("partial")
    transformers.Qwen3ForCausalLM(config).bfloat16().save_pretrained(partial)
    tokenizer.save_pretrained(partial)
    partial.rename(folder)


if __name__ == "__main__":
    transformers.logging.disable_progress_bar()
    main(Path(sys.argv[1]), Path(sys.argv[2]))
