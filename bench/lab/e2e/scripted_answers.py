"""What an engine with scripted_executor.py answers, for that executor and for the checks that read its answers.

An answer counts from one to ten again and again, and its last word is "end". So its text shows whether it is whole. It has ten words
before that, or goes on until a file exists if the prompt has a mark for that. A check can thus keep answers running for as long as
it needs them, however slow the machine is.
"""

import re
from collections.abc import Iterator
from itertools import cycle, islice
from pathlib import Path

WORDS = [f" {w}" for w in "one two three four five six seven eight nine ten".split()]
END = " end"


def mark_until(flag: str) -> str:
    """Returns the mark for an answer that goes on until the file of that name exists. The name has letters, digits and hyphens."""
    return f"<<until:{flag}>>"


def generate_words(prompt: str, flags: Path) -> Iterator[str]:
    """Yields the answer to a prompt. flags is the directory of the files that marks name."""
    yield from WORDS
    if mark := re.search(r"<<until:([\w-]+)>>", prompt):
        for word in cycle(WORDS):
            if (flags / mark[1]).exists():
                break
            yield word
    yield END


def is_beginning(text: str) -> bool:
    """Reports whether the text is the beginning of an answer, with no word lost or repeated, and without the end."""
    return text.split() == [w.strip() for w in islice(cycle(WORDS), len(text.split()))]


def is_whole(text: str) -> bool:
    """Reports whether the text is a whole answer."""
    return text.endswith(END) and is_beginning(text.removesuffix(END))
