"""Finds the conditions of a module, and wraps each in a probe that can change its value."""

from __future__ import annotations

import ast
import importlib.abc
import importlib.machinery
import operator
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from types import CodeType, ModuleType

_PROBES_NAME = "__probes__"
_BOUNDARIES = {
    "Lt": (operator.lt, operator.le),
    "LtE": (operator.le, operator.lt),
    "Gt": (operator.gt, operator.ge),
    "GtE": (operator.ge, operator.gt),
}
"""The original and the mutated operator, by the name of the original's syntax node."""


class Mutant(NamedTuple):
    """One change of one expression."""

    name: str
    """`PATH:LINE:COLUMN-END_COLUMN:CHANGE`, where the change is `true`, `false` or `boundary`."""
    source: str


class Probes:
    """Evaluates the wrapped conditions. Mutants are identified by their index in `mutants`."""

    def __init__(self) -> None:
        self.mutants: list[Mutant] = []
        self.active: int | None = None
        self.reached: set[int] = set()
        """The mutants that would have changed a value since this set was cleared."""

    def force(self, mutant: int, forced: bool, value: Any) -> Any:
        """Return `forced` if the mutant is active, and `value` otherwise."""
        if mutant == self.active:
            return forced
        if _is_array(value) or bool(value) != forced:
            self.reached.add(mutant)
        return value

    def compare(self, mutant: int, operator_name: str, left: Any, right: Any) -> Any:
        """Compare two values. If the mutant is active, equal values have the opposite result."""
        original, mutated = _BOUNDARIES[operator_name]
        if mutant == self.active:
            return mutated(left, right)
        if _is_array(left) or _is_array(right) or left == right:
            self.reached.add(mutant)
        return original(left, right)

    def compile_module(self, name: str, source: str, file: str) -> CodeType:
        """Compile a module with probes, and add its mutants, whose names start with `name`."""
        tree = ast.parse(source)
        _Instrumenter(name, self.mutants).instrument_functions(tree)
        return compile(ast.fix_missing_locations(tree), file, "exec", dont_inherit=True)

    def execute(self, code: CodeType, namespace: dict[str, Any]) -> None:
        """Run the result of `compile_module` in a module's namespace."""
        namespace[_PROBES_NAME] = self
        exec(code, namespace)


def _is_array(value: object) -> bool:
    return bool(getattr(value, "ndim", 0))


class _Instrumenter(ast.NodeTransformer):
    def __init__(self, name: str, mutants: list[Mutant]) -> None:
        self._name = name
        self._mutants = mutants

    def instrument_functions(self, owner: ast.Module | ast.ClassDef) -> None:
        """Wrap the conditions in functions. Others are evaluated before a mutant is active."""
        for node in owner.body:
            if isinstance(node, ast.ClassDef):
                self.instrument_functions(node)
            elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                node.body = [self.visit(statement) for statement in node.body]

    def visit(self, node: ast.AST) -> Any:
        if _is_boolean(node):
            assert isinstance(node, ast.expr)
            return self._wrap(node, (True, False))
        if isinstance(node, ast.If | ast.IfExp):
            node.test = self._wrap(node.test, (True, False))
        elif isinstance(node, ast.While) and not isinstance(node.test, ast.Constant):
            node.test = self._wrap(node.test, (False,))
        elif isinstance(node, ast.comprehension):
            node.ifs = [self._wrap(condition, (True, False)) for condition in node.ifs]
        elif _is_probe(node):
            return node
        return self.generic_visit(node)

    def _wrap(self, node: ast.expr, forced_values: Sequence[bool]) -> ast.expr:
        """Return a condition with a probe for each forced value, and with probes for its parts."""
        mutants = [self._add_mutant(node, str(forced).lower()) for forced in forced_values]
        wrapped = self._wrap_parts(node)
        for mutant, forced in zip(mutants, forced_values, strict=True):
            wrapped = _call_probe("force", ast.Constant(mutant), ast.Constant(forced), wrapped)
        return ast.copy_location(wrapped, node)

    def _wrap_parts(self, node: ast.expr) -> ast.expr:
        if isinstance(node, ast.BoolOp):
            # Forcing an operand of `and` to true, or one of `or` to false, removes that operand.
            neutral = isinstance(node.op, ast.And)
            node.values = [self._wrap(operand, (neutral,)) for operand in node.values]
            return node
        if isinstance(node, ast.UnaryOp) and isinstance(node.op, ast.Not):
            node.operand = self._wrap_parts(node.operand)
            return node
        if isinstance(node, ast.Compare) and len(node.ops) == 1:
            operator_name = type(node.ops[0]).__name__
            if operator_name in _BOUNDARIES:
                mutant = ast.Constant(self._add_mutant(node, "boundary"))
                operands = (self.visit(node.left), self.visit(node.comparators[0]))
                return _call_probe("compare", mutant, ast.Constant(operator_name), *operands)
        if isinstance(node, ast.IfExp):
            node.test = self._wrap(node.test, (True, False))
        self.generic_visit(node)
        return node

    def _add_mutant(self, node: ast.expr, change: str) -> int:
        position = f"{node.lineno}:{node.col_offset}-{node.end_col_offset}"
        self._mutants.append(Mutant(f"{self._name}:{position}:{change}", ast.unparse(node)))
        return len(self._mutants) - 1


def _is_boolean(node: ast.AST) -> bool:
    """Whether an expression computes a truth value, unlike `name or "default"`."""
    if isinstance(node, ast.BoolOp):
        return isinstance(node.op, ast.And) or any(map(_is_boolean, node.values))
    if isinstance(node, ast.UnaryOp):
        return isinstance(node.op, ast.Not)
    return isinstance(node, ast.Compare)


def _call_probe(method: str, *args: ast.expr) -> ast.Call:
    function = ast.Attribute(ast.Name(_PROBES_NAME, ast.Load()), method, ast.Load())
    return ast.Call(function, list(args), [])


def _is_probe(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func).startswith(_PROBES_NAME)


class ProbedImporter(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports the given modules with probes. `codes` has their code by the path of their file."""

    def __init__(self, probes: Probes, codes: Mapping[str, CodeType]) -> None:
        self._probes = probes
        self._codes = codes

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        spec = importlib.machinery.PathFinder.find_spec(name, path)
        if spec is None or spec.origin not in self._codes:
            return None
        spec.loader = self
        return spec

    def exec_module(self, module: ModuleType) -> None:
        assert module.__file__ is not None
        self._probes.execute(self._codes[module.__file__], vars(module))
