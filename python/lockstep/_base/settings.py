"""Separates the settings that the Python package implements from those of the library."""

from __future__ import annotations

import ctypes
import json
from collections.abc import Mapping
from ctypes import c_char_p
from typing import TypeVar

T = TypeVar("T")
VARIABLE = "LOCKSTEP"  # has the settings of ranks that another launcher starts


def setting_list(settings: Mapping[str, object]) -> ctypes.Array[c_char_p]:
    texts = [
        f"{key}={value if isinstance(value, str) else json.dumps(value)}"
        for key, value in settings.items()
    ]
    return (c_char_p * (len(texts) + 1))(*(text.encode() for text in texts))


def _is_for_python(key: str, value: object) -> bool:
    is_automatic = key == "compress.name" and value == "auto"
    return is_automatic or key.partition(".")[0] in ("sync", "preset", "fsdp", "collectives")


def for_library(settings: Mapping[str, T]) -> dict[str, T]:
    """Returns the settings that the library's connections and exchanges accept."""
    return {key: value for key, value in settings.items() if not _is_for_python(key, value)}


def without(section: str, settings: Mapping[str, T]) -> dict[str, T]:
    """Returns the settings outside a section, such as "compress"."""
    return {key: value for key, value in settings.items() if not key.startswith(section + ".")}


def merged(*layers: Mapping[str, object]) -> dict[str, object]:
    """Returns the settings of all layers in their order, so that later ones override a preset."""
    result: dict[str, object] = {}
    for layer in layers:
        result = {key: value for key, value in result.items() if key not in layer} | dict(layer)
    return result
