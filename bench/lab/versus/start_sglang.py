"""Runs SGLang's server without sgl_kernel, its package of native kernels.

SGLang imports that package even where PyTorch does all the work. Here the import succeeds, and a
call of a kernel raises NotImplementedError. Each process that SGLang spawns imports this file again.
"""

import runpy
import sys
from collections.abc import Callable
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import NoReturn

PACKAGE = "sgl_kernel"
# SGLang replaces this module by its own code if the import fails.
OPTIONAL = f"{PACKAGE}.scalar_type"


def missing_kernel(name: str) -> Callable[..., NoReturn]:
    """Return a function that raises. Raise AttributeError for Python's special names."""
    if name.startswith("__"):
        raise AttributeError(name)

    def fail(*_args: object, **_options: object) -> NoReturn:
        raise NotImplementedError(f"call {name}: {PACKAGE} is not installed")

    return fail


class KernelImporter(MetaPathFinder, Loader):
    """Imports the package and its modules, each of which has every name."""

    def find_spec(self, name: str, *_args: object) -> ModuleSpec | None:
        """Return None for the modules of other packages."""
        if name == OPTIONAL or name.partition(".")[0] != PACKAGE:
            return None
        return ModuleSpec(name, self, is_package=True)

    def exec_module(self, module: ModuleType) -> None:
        """Fill an empty module."""
        vars(module)["__getattr__"] = missing_kernel


sys.meta_path.append(KernelImporter())

if __name__ == "__main__":
    runpy.run_module("sglang.launch_server", run_name="__main__")
