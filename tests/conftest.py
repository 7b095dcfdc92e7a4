"""Setup for all tests: the suite, one printed seed, and a check that no event loop blocks."""

import gc
import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path

import hypothesis
import pytest
from blockbuster import BlockBuster
from xdist.scheduler import LoadFileScheduling

from tests import seeds, suites

GC_AFTER_OBJECTS = 50_000  # as in Corral's own commands
gc.set_threshold(GC_AFTER_OBJECTS)  # before the other conftest files import the package

# A test there may wait for its trial's turn, or for the download of an agent.
LONG_FOLDERS = (suites.TESTS / "crash", suites.TESTS / "agents")
LONG_TIMEOUT_S = 900

_seed = pytest.StashKey[int]()

# A stalled machine must not fail a test, either while running an example or generating one.
_untimed = hypothesis.settings(
    deadline=None,
    derandomize=False,
    print_blob=True,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.register_profile("local", _untimed)
hypothesis.settings.register_profile("oldest", _untimed, database=None)
hypothesis.settings.register_profile("full", _untimed, database=None, max_examples=200)
hypothesis.settings.register_profile(
    "quick",
    _untimed,
    database=None,
    max_examples=25,
    phases=[hypothesis.Phase.explicit, hypothesis.Phase.generate],
)
hypothesis.settings.register_profile("ci", hypothesis.settings.get_profile("quick"))


class SharedServerScheduling(LoadFileScheduling):
    """Keep each file on one worker, and the files that share a Synapse together."""

    def _split_scope(self, nodeid: str) -> str:
        shared = "tests/contract/bridge/conversation/"
        return shared if nodeid.startswith(shared) else super()._split_scope(nodeid)


class BlockingDetector(BlockBuster):
    """Pauses between tests, because patching the built-in types takes longer than most tests."""

    def __init__(self) -> None:
        super().__init__("corral", excluded_modules=["corral.demo", "corral.local"])
        self.is_paused = True
        for function in self.functions.values():
            function.can_block_predicate = self._allow_in_pause(function.can_block_predicate)

    def _allow_in_pause(self, can_block: Callable[..., bool]) -> Callable[..., bool]:
        return lambda *args, **kwargs: self.is_paused or can_block(*args, **kwargs)


def skip_source_constants() -> None:
    """Hypothesis parses every imported module for constants to try, which takes seconds.

    It also makes a seed's examples depend on which tests were collected. It has no setting for it.
    """
    target = "hypothesis.internal.conjecture.providers.is_local_module_file"
    pytest.MonkeyPatch().setattr(target, lambda _: False)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(suites.SAMPLE_OPTION, action="store_true", help="as ./corral test --full does")


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> LoadFileScheduling | None:
    return SharedServerScheduling(config, log) if suites.current() in suites.PARTIAL else None


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    root = suites.TESTS.parent
    if {Path(argument).resolve() for argument in config.args} <= {root, suites.TESTS}:
        os.environ.setdefault(suites.VARIABLE, "quick")
    # The tests start Python thousands of times, and it must find this checkout.
    os.environ["PYTHONPATH"] = f"{root / 'python'}:{root}"
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    hypothesis.settings.load_profile(suites.current() or "local")
    if suites.current() == "quick":
        skip_source_constants()
    config.stash[_seed] = seeds.choose(fresh=suites.current() not in suites.PARTIAL)
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = str(config.stash[_seed])


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """What collection creates lives to the end, so the garbage collector need not scan it."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    if suites.current() in suites.PARTIAL and collection_path.match("test_*.py"):
        return None if suites.may_hold(collection_path, suites.current()) else True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    selected = []
    for item in items:
        if item.path.parent in LONG_FOLDERS:
            own = item.get_closest_marker("timeout")
            timeout_s = max(LONG_TIMEOUT_S, own.args[0] if own else 0)
            item.add_marker(pytest.mark.timeout(timeout_s), append=False)
        if suites.find_suite(item) == suites.current() or suites.current() not in suites.PARTIAL:
            selected.append(item)
    if config.getoption(suites.SAMPLE_OPTION):
        selected = suites.sample_variants(selected, config.stash[_seed])
    config.hook.pytest_deselected(items=list(set(items) - set(selected)))
    items[:] = selected


def derive_seed(item: pytest.Item) -> int:
    return random.Random(f"{item.config.stash[_seed]}:{item.nodeid}").getrandbits(31)


def pytest_runtest_setup(item: pytest.Item) -> None:
    random.seed(derive_seed(item))


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Name a failed test at once, because a stage can take an hour and may never end."""
    if report.failed:
        print(f"\nfailed: {report.nodeid}", flush=True)


def pytest_report_header(config: pytest.Config) -> str:
    return f"{seeds.VARIABLE}={config.stash[_seed]}"


def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config
) -> None:
    if exitstatus != pytest.ExitCode.OK:
        terminalreporter.write_line(f"repeat with {seeds.VARIABLE}={config.stash[_seed]}")


@pytest.fixture(scope="session")
def session_seed(pytestconfig: pytest.Config) -> int:
    """The session's seed. It is printed, and CORRAL_SEED sets it."""
    return pytestconfig.stash[_seed]


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    """A 31-bit seed for this test, independent of which other tests run."""
    return derive_seed(request.node)


@pytest.fixture
def rng(seed: int) -> random.Random:
    return random.Random(seed)


@pytest.fixture(scope="session")
def blocking_detector() -> Iterator[BlockingDetector]:
    """Only calls that come from the package count: a test may read a file itself. `corral.local`
    drives processes from outside and is no service, so its own frames do not count either.
    """
    detector = BlockingDetector()
    for function in ("os.stat", "io.TextIOWrapper.read", "io.BufferedReader.read"):
        # The driver looks for the user's password file whenever it connects.
        detector.functions[function].can_block_in(
            "asyncpg/connect_utils.py", "_parse_connect_dsn_and_args"
        )
        # The local stack reads its own settings through the helpers in `corral.core`.
        detector.functions[function].can_block_in(
            "corral/local/stack/bridge.py", {"_load_settings", "_read_facts", "_check_key_file"}
        )
    for function in detector.functions.values():  # also Redis' files, and the agent's program
        function.can_block_in(
            "corral/core/redis/append_only.py",
            {"list_files", "check_files", "strip_trailing_zeros"},
        )
        function.can_block_in("corral/core/files.py", "describe_loss")
        function.can_block_in("corral/core/system/procfs.py", "list_listeners")
        function.can_block_in("corral/local/servers/synapse.py", {"write", "answers"})
        function.can_block_in("corral/local/stack/gateway.py", "_describe_commands")
    yield detector
    detector.deactivate()


@pytest.fixture(autouse=True)
def blockbuster(blocking_detector: BlockingDetector) -> Iterator[BlockBuster]:
    """Fail a test whose code under test makes a blocking call while an event loop runs."""
    blocking_detector.activate()  # unless it is still active
    blocking_detector.is_paused = False
    try:
        yield blocking_detector
    finally:
        blocking_detector.is_paused = True
        if suites.current() != "quick":  # a shared fixture may rely on `os.supports_dir_fd`
            blocking_detector.deactivate()
