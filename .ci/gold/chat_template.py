"""Chat templates in Python's Jinja, set up as transformers sets it up."""

import json
from collections.abc import Iterator
from datetime import datetime
from typing import Any, NoReturn

import jinja2  # type: ignore[import-not-found, unused-ignore]
from jinja2 import ext, nodes, sandbox

# The Go tests render at the same time.
NOW = datetime(2026, 11, 9, 7, 5, 3)

# What a template raises for a conversation that it does not take.
RENDER_ERRORS = (jinja2.TemplateError, TypeError, ValueError)


class GenerationTag(ext.Extension):  # type: ignore[misc, unused-ignore]
    """The tag that marks an assistant's text for training. It prints its body."""

    tags = {"generation"}

    def parse(self, parser: Any) -> Any:
        next(parser.stream)
        body = parser.parse_statements(("name:endgeneration",), drop_needle=True)
        return nodes.CallBlock(self.call_method("print_body"), [], [], body)

    def print_body(self, caller: Any) -> Any:
        return caller()


def raise_exception(message: str) -> NoReturn:
    raise jinja2.TemplateError(message)


def tojson(
    value: Any,
    ensure_ascii: bool = False,
    indent: int | None = None,
    separators: tuple[str, str] | None = None,
    sort_keys: bool = False,
) -> str:
    return json.dumps(
        value,
        ensure_ascii=ensure_ascii,
        indent=indent,
        separators=separators,
        sort_keys=sort_keys,
    )


ENVIRONMENT = sandbox.ImmutableSandboxedEnvironment(
    trim_blocks=True, lstrip_blocks=True, extensions=[GenerationTag, ext.loopcontrols]
)
ENVIRONMENT.filters["tojson"] = tojson
ENVIRONMENT.globals["raise_exception"] = raise_exception
ENVIRONMENT.globals["strftime_now"] = NOW.strftime


class ChatTemplate:
    """A compiled template. Its format is "openai" if it takes content as parts."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.compiled = ENVIRONMENT.from_string(source)
        self.format = "string"
        if iterates_content(ENVIRONMENT.parse(source)):
            self.format = "openai"

    def render(self, variables: dict[str, Any]) -> str:
        """Returns the text, or raises one of RENDER_ERRORS."""
        return str(self.compiled.render(variables))


def reads(node: Any, name: str, key: str | None = None) -> bool:
    """Reports whether node is name or name[key], perhaps filtered, tested or sliced."""
    if isinstance(node, nodes.Filter | nodes.Test):
        return reads(node.node, name, key)
    if isinstance(node, nodes.Getitem) and isinstance(node.arg, nodes.Slice):
        return reads(node.node, name, key)
    variable = nodes.Name(name, "load")
    if key is None:
        return bool(node == variable)
    return node in (
        nodes.Getattr(variable, key, "load"),
        nodes.Getitem(variable, nodes.Const(key), "load"),
    )


def message_names(tree: Any) -> Iterator[str]:
    """Yields the variables of the loops over the messages, or over an alias of them."""
    aliases = ["messages"]
    for alias in aliases:
        for assign in tree.find_all(nodes.Assign):
            if reads(assign.node, alias) and assign.target.name not in aliases:
                aliases.append(assign.target.name)
    for loop in tree.find_all(nodes.For):
        if any(reads(loop.iter, alias) for alias in aliases):
            yield loop.target.name


def iterates_content(tree: Any) -> bool:
    """Reports whether a loop goes over a message's content, by vLLM's rules."""
    messages = list(message_names(tree))

    def is_content(node: Any) -> bool:
        return any(reads(node, message, "content") for message in messages)

    # For each loop within a macro, the parameters that a call gives content to.
    parameters: dict[int, set[str]] = {}
    for macro in tree.find_all(nodes.Macro):
        given = []
        for call in tree.find_all(nodes.Call):
            if call.node == nodes.Name(macro.name, "load"):
                given += list(
                    zip([a.name for a in macro.args], call.args, strict=False)
                )
                given += [(keyword.key, keyword.value) for keyword in call.kwargs]
        for loop in macro.find_all(nodes.For):
            names = parameters.setdefault(id(loop), set())
            names.update(name for name, value in given if is_content(value))
    return any(
        is_content(loop.iter)
        or isinstance(loop.iter, nodes.Name)
        and loop.iter.name in parameters.get(id(loop), {"content"})
        for loop in tree.find_all(nodes.For)
    )
