"""Writes strings with the tokens that the library `tokenizers` gives for them.

Usage: write_tokens.py TOKENIZER.json OUTPUT.jsonl
"""

import json
import random
import sys
from pathlib import Path

from tokenizers import Tokenizer  # type: ignore[import-not-found, unused-ignore]

RANDOM_STRINGS = 2000

# Pieces at whose borders split patterns and normalizers differ.
PIECES = [
    *"the Hello WORLD camelCase HTTPServer snake_case 's 'T 'll 'RE ’s 'ſ".split(),
    *"0 12 345 67890 3.14 1e-9 ١٢٣ ²½ Ⅷ".split(),
    *'. , !? ... // /* */ {" ": -> == ` \\ $ _ <| |> https://example.com/a?b=1'.split(),
    *"你好 世界。 ひらがな カタカナー 한국어 Привет مرحبا हिन्दी ภาษาไทย ǅ ß İ ﬁ".split(),
    *["é", "e\u0301", "\u0301", "\u212b", "\u1112\u1161\u11ab", "a\u0323\u0307"],
    *["😀", "👩\u200d💻", "🇩🇪", "❤\ufe0f", "\ufeff", "\ufffd", "\x00", "\x1f", "\x7f"],
    *[" ", " ", " ", "  ", "    ", "\t", "\n", "\n\n", "\r\n", "\r", " \n"],
    *["\x0b", "\x85", "\xa0", "\u2003", "\u2028", "\u200b", "\u3000"],
]


def strings(added_tokens: list[str]) -> list[str]:
    """Returns each piece alone and in a run, seeded mixtures, and one long text."""
    draw = random.Random(1)
    added = added_tokens[:8] + added_tokens[-8:]
    pieces = PIECES + added + [token[:-1] for token in added[:4]]
    mixtures = [
        "".join(draw.choices(pieces, k=draw.randint(2, 24)))
        for _ in range(RANDOM_STRINGS)
    ]
    runs = [piece * 150 for piece in PIECES]
    return ["", *pieces, *runs, *mixtures, " ".join(mixtures[:300])]


def main(source: str, output: str) -> None:
    tokenizer = Tokenizer.from_file(source)
    added = sorted(tokenizer.get_added_tokens_decoder().items())
    with Path(output).open("w", encoding="utf-8") as lines:
        for text in strings([token.content for _, token in added]):
            line = {
                "s": text,
                "ids": tokenizer.encode(text, add_special_tokens=False).ids,
                "sp": tokenizer.encode(text).ids,
            }
            print(json.dumps(line), file=lines)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
