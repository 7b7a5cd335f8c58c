"""Reject assignments to another object's attributes in the router, the controllers and the features.

Such an assignment hides a dependency, and a second assignment silently replaces the first. Pass a dependency to the
constructor, or subscribe to a hook (`weave.hooks`). A package may assign the data fields of its own dataclasses.

Also reject import cycles between modules, including imports inside functions and imports for types.

Also keep nicknames and messages out of the judge of `weave check`, which decides by codes and subjects.
"""

import ast
import sys
from collections.abc import Iterable, Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import grimp

PACKAGES = ("weave/router", "weave/controllers", "weave/traffic", "weave/runtimes", "weave/features", "weave/diagnosis")
LIBRARY_SETTINGS = frozenset({"shield", "deadline", "check_hostname", "verify_mode"})
"""`trio.CancelScope` and `ssl.SSLContext` are configured by assignment."""
JUDGE = Path("weave/diagnosis/judge")
TEXT_FIELDS = frozenset({"nickname", "display_name", "cause", "remedy", "fix_command", "evidence", "text"})


def _data_fields(modules: Iterable[ast.Module]) -> Iterator[str]:
    """Yield the names of the fields of mutable dataclasses, except for callbacks."""
    for node in (node for module in modules for node in module.body if isinstance(node, ast.ClassDef)):
        decorators = " ".join(map(ast.unparse, node.decorator_list))
        if "dataclass" not in decorators or "frozen=True" in decorators:
            continue
        for field in node.body:
            if isinstance(field, ast.AnnAssign) and "Callable" not in ast.unparse(field.annotation):
                yield ast.unparse(field.target)


def findings(package: Mapping[Path, ast.Module]) -> Iterator[str]:
    """Yield a message for each assignment to another object's attribute in the modules of one package."""
    allowed = LIBRARY_SETTINGS.union(_data_fields(package.values()))
    for path, module in package.items():
        for node in ast.walk(module):
            is_assignment = isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
            if is_assignment and ast.unparse(node.value) != "self" and node.attr not in allowed:
                yield (
                    f"{path}:{node.lineno}: assignment to {ast.unparse(node)}, an attribute of another object; "
                    "use a constructor argument, a hook or a method"
                )


def uses_of_text(path: Path, node: ast.AST) -> Iterator[str]:
    """Yield a message wherever the judge uses a nickname or a message, or formats a string.

    The judge may pass such a field to the template of a code, as in `codes.X.finding(symptom=loss.cause)`.
    """
    children = [*ast.iter_child_nodes(node)]
    match node:
        case ast.Call(func=ast.Attribute(attr="finding"), args=args, keywords=fields):
            children = [*args, *(field.value for field in fields if not isinstance(field.value, ast.Attribute))]
        case ast.Attribute(attr=name) | ast.keyword(arg=str(name)) if name in TEXT_FIELDS:
            yield f"{path}:{node.lineno}: the judge uses `{name}`; move this to weave/diagnosis/render/"
        case ast.Call(func=ast.Name("str"), args=[value]) if ast.unparse(value).endswith("host"):
            yield f"{path}:{node.lineno}: the judge uses a nickname; move this to weave/diagnosis/render/"
        case ast.JoinedStr() | ast.Call(func=ast.Attribute(value=ast.Constant(str()), attr="format" | "join")):
            yield f"{path}:{node.lineno}: the judge formats a string; move this to weave/diagnosis/render/"
    for child in children:
        yield from uses_of_text(path, child)


def import_cycles(imports: Mapping[str, Iterable[str]]) -> list[str]:
    """Return a message for one import cycle, if there is any. `imports` has the modules that each module imports."""
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as exc:
        return [f"import cycle: {' -> '.join(reversed(exc.args[1]))}"]
    return []


def main() -> int:
    """Print the findings, and return the exit status."""
    directories = sorted(path.parent for package in PACKAGES for path in Path(package).rglob("__init__.py"))
    messages = [
        message
        for directory in directories
        for message in findings({path: ast.parse(path.read_bytes()) for path in sorted(directory.glob("*.py"))})
    ]
    judge = sorted(JUDGE.rglob("*.py"))
    messages += [message for path in judge for message in uses_of_text(path, ast.parse(path.read_bytes()))]
    graph = grimp.build_graph("weave", "store", cache_dir=None)
    messages += import_cycles({module: graph.find_modules_directly_imported_by(module) for module in graph.modules})
    sys.stdout.writelines(f"{message}\n" for message in messages)
    return 1 if messages else 0


if __name__ == "__main__":
    sys.exit(main())
