"""Mutation testing: break the product on purpose, and require that a check catches it.

A mutant is killed only by an `AssertionError` or by `InvariantBroken`, in a run that the unmutated
product passes. Any other exception propagates and fails the test.

Mutants rot when the code around them changes, and a rotted mutant crashes instead of doing what its
name says. Both the product and the test harnesses catch arbitrary exceptions, so such a crash can
end in a failed assertion. That raises `BrokenMutant` here, and never counts as a kill.
"""

import inspect
import logging
import pkgutil
import re
import threading
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial, wraps
from inspect import Parameter
from unittest import mock

import hypothesis
from hypothesis import HealthCheck, Phase, settings
from hypothesis.errors import DidNotReproduce
from hypothesis.internal.conjecture import providers
from hypothesis.stateful import RuleBasedStateMachine, run_state_machine_as_test

from licraft.errors import InvariantBroken

CRASHES = (
    TypeError,
    AttributeError,
    NameError,
    KeyError,
    IndexError,
    ValueError,
    ImportError,
    UnboundLocalError,
    ZeroDivisionError,
    RecursionError,
    StopIteration,
)
"""Programming errors. An assertion that fails in the wake of one is not a kill."""

MAX_EXAMPLES = 2000
"""How many examples a state machine may try on a mutant, in every Hypothesis profile."""

_NAMES_A_CRASH = re.compile(rf"\b({'|'.join(kind.__name__ for kind in CRASHES)})\b")
_BLOB = re.compile(r"@reproduce_failure\('[^']+', b'([^']+)'\)")
_POSITIONAL = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD
_VARIADIC = Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD


class BrokenMutant(Exception):
    """The mutant no longer fits the product, so its failure says nothing about the checks."""


class MutantSurvived(Exception):
    """No check caught the mutant."""


@dataclass(frozen=True)
class Mutant:
    """A deliberate bug in the product.

    `replaced` maps (owner, name) to a function or property. The owner is a class, a module, the
    dotted name of a module, or a dictionary given as "module:NAME". `first_seed` is a seed that is
    known to kill the mutant early, and `killed_by` a pattern that the failure must match.
    """

    name: str
    replaced: dict[tuple[object, object], object]
    first_seed: int = field(default=0, kw_only=True)
    killed_by: str = field(default="", kw_only=True)

    def __str__(self) -> str:
        return self.name


def assert_killed(mutant: Mutant, run: Callable[[], object]) -> Exception:
    """Require that `run` passes on the product and kills the mutant. Return the failure."""
    run()
    failure = try_to_kill(mutant, run)
    if failure is None:
        raise MutantSurvived(mutant.name)
    return failure


def assert_killed_by_a_seed(
    mutant: Mutant,
    run: Callable[[int], object],
    seeds: Iterable[int],
    run_product: Callable[[int], object] | None = None,
) -> Exception:
    """Require that `run(seed)` kills the mutant for one of `seeds`. Return the failure.

    The mutant's `first_seed` is tried first. The product must pass with the seed that kills.
    `run_product` replaces `run` for that check, so that a caller can cache it.
    """
    ordered = sorted(seeds, key=lambda seed: seed != mutant.first_seed)
    for seed in ordered:
        if (failure := try_to_kill(mutant, partial(run, seed))) is not None:
            print(f"with seed {seed}")
            (run_product or run)(seed)
            return failure
    raise MutantSurvived(f"{mutant.name}, after {len(ordered)} seeds")


def assert_killed_by_machine(mutant: Mutant, machine: type[RuleBasedStateMachine]) -> Exception:
    """Require that a Hypothesis state machine kills the mutant. Return the failure.

    The search is the same in every profile, and stops at the first failure without shrinking it.
    The product must pass the example that kills.
    """
    search = partial(_run_machine, machine, hypothesis.seed(mutant.first_seed))
    failure = try_to_kill(mutant, search)
    if failure is None:
        raise MutantSurvived(f"{mutant.name}, after {MAX_EXAMPLES} examples")
    (blob,) = _BLOB.findall("\n".join(failure.__notes__))
    with suppress(DidNotReproduce):
        _run_machine(machine, hypothesis.reproduce_failure(hypothesis.__version__, blob.encode()))
    return failure


def _run_machine(machine: type[RuleBasedStateMachine], decorator: Callable[[type], type]) -> None:
    fixed = settings(
        settings.get_profile("default"),
        max_examples=MAX_EXAMPLES,
        stateful_step_count=machine.TestCase.settings.stateful_step_count,
        phases=[Phase.generate],
        database=None,
        deadline=None,
        derandomize=False,
        print_blob=True,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    # Hypothesis also draws constants from all loaded modules, so other tests would change the run.
    with mock.patch.object(providers, "_get_local_constants", return_value=providers.Constants()):
        run_state_machine_as_test(decorator(type(machine.__name__, (machine,), {})), settings=fixed)


def try_to_kill(mutant: Mutant, run: Callable[[], object]) -> Exception | None:
    """Call `run` with the mutant applied. Return the failure, or None if the mutant survives."""
    check_fit(mutant)
    monitor, failure = _Monitor(), None
    with monitor.watching(), _applied(mutant, monitor):
        try:
            run()
        except (AssertionError, InvariantBroken) as error:
            failure = error
    crashes = [each for each in (*monitor.errors, *_chain(failure)) if isinstance(each, CRASHES)]
    if crashes:
        raise BrokenMutant(f"{mutant.name}: crashed with {crashes[0]!r}") from crashes[0]
    if failure is None:
        return None
    if _NAMES_A_CRASH.search(str(failure)):
        raise BrokenMutant(f"{mutant.name}: the assertion reports a crash") from failure
    if mutant.replaced and not monitor.called:
        raise BrokenMutant(f"{mutant.name}: the run failed without calling it") from failure
    if not re.search(mutant.killed_by, str(failure)):
        raise BrokenMutant(f"{mutant.name}: expected to fail by {mutant.killed_by!r}") from failure
    print(f"killed by {type(failure).__name__}: {failure}")
    return failure


def _chain(error: BaseException | None) -> list[BaseException]:
    """Return an exception, and all that caused it or were being handled when it was raised."""
    found, pending = [], [error]
    while pending:
        each = pending.pop()
        if each is not None and each not in found:
            found.append(each)
            pending += [each.__cause__, each.__context__]
    return found


def check_fit(mutant: Mutant) -> None:
    """Raise BrokenMutant unless each target exists and its replacement can stand in for it."""
    for (where, name), replacement in mutant.replaced.items():
        try:
            owner, original = _resolve(where, name)
        except (ImportError, AttributeError, KeyError) as error:
            raise BrokenMutant(f"{mutant.name}: {where} has no {name}") from error
        if problem := _mismatch(original, replacement, is_method=inspect.isclass(owner)):
            raise BrokenMutant(f"{mutant.name}: the replacement for {name} {problem}")


def _resolve(where: object, name: object) -> tuple[object, object]:
    """Return the owner of a target, and the original."""
    owner = pkgutil.resolve_name(where) if isinstance(where, str) else where
    return owner, owner[name] if isinstance(owner, dict) else inspect.getattr_static(owner, name)


def _mismatch(original: object, replacement: object, *, is_method: bool) -> str:
    """Say why `replacement` cannot stand in for `original`, or return "" if it can."""
    if isinstance(original, property) != isinstance(replacement, property):
        return "must be a property if and only if the original is"
    if isinstance(original, property):
        original, replacement = original.fget, replacement.fget
    if isinstance(original, staticmethod | classmethod) or not callable(original):
        return f"cannot stand in for a {type(original).__name__}"
    if inspect.iscoroutinefunction(original) != inspect.iscoroutinefunction(replacement):
        return "must be async if and only if the original is"
    # Annotations may name what is imported only for type checkers.
    expected, actual = (
        inspect.signature(each, annotation_format=Format.STRING) for each in (original, replacement)
    )
    problem = f"takes {actual}, but the original takes {expected}"
    kinds = [{each.kind for each in it.parameters.values()} for it in (expected, actual)]
    if (kinds[0] - kinds[1]).intersection(_VARIADIC):
        return problem
    for args, keywords in _calls(expected, is_method=is_method):
        try:
            actual.bind(*args, **dict.fromkeys(keywords))
        except TypeError:
            return problem
    return ""


def _calls(signature: inspect.Signature, *, is_method: bool) -> Iterator[tuple[list, list]]:
    """Yield the shapes of valid calls: the parameters passed by position, and those by keyword."""
    parameters = [each for each in signature.parameters.values() if each.kind not in _VARIADIC]
    fewest = sum(each.kind is Parameter.POSITIONAL_ONLY for each in parameters)
    most = sum(each.kind in _POSITIONAL for each in parameters)
    for count in range(min(max(fewest, is_method), most), most + 1):
        args, rest = parameters[:count], parameters[count:]
        yield args, [each.name for each in rest]
        yield args, [each.name for each in rest if each.default is Parameter.empty]


@contextmanager
def _applied(mutant: Mutant, monitor: _Monitor) -> Iterator[None]:
    with ExitStack() as patches:
        for (where, name), replacement in mutant.replaced.items():
            owner, original = _resolve(where, name)
            if isinstance(original, property):
                watched = property(monitor.wrap(replacement.fget, original.fget))
            else:
                watched = monitor.wrap(replacement, original)
            if isinstance(owner, dict):
                patches.enter_context(mock.patch.dict(owner, {name: watched}))
            else:
                patches.enter_context(mock.patch.object(owner, name, watched))
        yield


class _Monitor(logging.Handler):
    """Collects exceptions that may never reach the test.

    These are raised in a replacement, are logged, or end a thread.
    """

    def __init__(self):
        super().__init__()
        self.errors: list[BaseException] = []
        self.called = False

    @contextmanager
    def watching(self) -> Iterator[None]:
        excepthook = threading.excepthook

        def thread_failed(args):
            self.errors.append(args.exc_value)
            if not isinstance(args.exc_value, CRASHES):
                excepthook(args)

        logging.root.addHandler(self)
        try:
            with mock.patch.object(threading, "excepthook", thread_failed):
                yield
        finally:
            logging.root.removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.errors += _chain(record.exc_info[1])

    def wrap(self, replacement: Callable, original: Callable) -> Callable:
        """Return `replacement`, with its calls and its exceptions recorded."""
        returns = get_annotations(original, format=Format.STRING).get("return", "None")
        needs_result = not re.search(r"\b(None|Optional|Any|object|T)\b", returns)

        def checked(result):
            # Otherwise the caller would crash, or mistake None for False.
            if result is None and needs_result:
                raise TypeError(f"{original.__qualname__} must return {returns}, not None")
            return result

        @wraps(replacement)
        def call(*args, **keywords):
            self.called = True
            try:
                return checked(replacement(*args, **keywords))
            except CRASHES as error:
                self.errors.append(error)
                raise

        @wraps(replacement)
        async def call_async(*args, **keywords):
            self.called = True
            try:
                return checked(await replacement(*args, **keywords))
            except CRASHES as error:
                self.errors.append(error)
                raise

        return call_async if inspect.iscoroutinefunction(replacement) else call
