"""Prints the public interface of the SDK, one item per line.

Each optional parameter has its own line, so that a function can gain more of them.
"""

import inspect
import re
from collections.abc import Callable, Iterator

import sprawl

PUBLIC_NAME = re.compile(r"[a-zA-Z]\w*|__(init|len|a?(enter|exit|iter|next))__")
# Only the SDK creates these, so their constructors are private.
CREATED_BY_SDK = {"AsyncConsumer", "AsyncProducer", "Consumer", "Producer"}


def function_items(name: str, function: Callable[..., object]) -> Iterator[str]:
    signature = inspect.signature(function)
    required = []
    for position, parameter in enumerate(signature.parameters.values()):
        if parameter.default is parameter.empty:
            required.append(parameter)
        else:
            place = "keyword" if parameter.kind is parameter.KEYWORD_ONLY else position
            yield f"{name}[{place}] {parameter}"
    suffix = " async" if inspect.iscoroutinefunction(function) else ""
    yield f"{name}{signature.replace(parameters=required)}{suffix}"


def class_items(name: str, cls: type) -> Iterator[str]:
    for base in cls.__mro__[1:-1]:
        if base.__module__ == "builtins" or base.__name__ in sprawl.__all__:
            yield f"{name} extends {base.__name__}"
    if fields := getattr(cls, "_fields", None):
        yield f"{name} unpacks to {', '.join(fields)}"
    for owner in cls.__mro__:
        is_hidden = owner.__module__.startswith("sprawl.") and owner.__name__ not in sprawl.__all__
        if owner is cls or is_hidden:
            yield from member_items(name, owner)


def member_items(name: str, owner: type) -> Iterator[str]:
    annotations = inspect.get_annotations(owner)
    attributes = re.findall(r"\bself\.([a-z]\w*)(?=[^(\n]* = )", inspect.getsource(owner))
    for member in filter(PUBLIC_NAME.fullmatch, {*vars(owner), *annotations, *attributes}):
        path = f"{name}.{member}"
        value = getattr(owner, member, None)
        if member == "__init__" and name in CREATED_BY_SDK:
            continue
        if member in annotations:
            yield f"{path}: {inspect.formatannotation(annotations[member])}"
        elif isinstance(value, property) and value.fget:
            returned = inspect.signature(value.fget).return_annotation
            yield f"{path}: {inspect.formatannotation(returned)}"
        elif callable(value):
            yield from function_items(path, value)
        else:
            yield path


def items() -> Iterator[str]:
    for name in sprawl.__all__:
        value = getattr(sprawl, name)
        yield name
        if isinstance(value, type):
            # `Self` is another way to write the name of the class.
            yield from (re.sub(r"\bSelf\b", name, item) for item in class_items(name, value))
        elif callable(value):
            yield from function_items(name, value)


if __name__ == "__main__":
    for item in items():
        # The module that defines a type is private, or differs between versions of Python.
        print(re.sub(r"(?<![\w.])([a-z_]+\.)+(?=[A-Z])", "", item))
