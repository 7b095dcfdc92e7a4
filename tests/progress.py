"""The stages that an unfinished `./corral test --full` has passed, so that the next can resume.

A pass counts only for the same commit, with a clean tree, the same seed and the same variants.
"""

import json
import os
import subprocess
import sys
from dataclasses import asdict, dataclass, field

from tests import durations, seeds

FILE = durations.FOLDER / "full.json"


@dataclass
class Progress:
    commit: str
    seed: int
    is_sampled: bool  # false for `--exhaustive`
    stages: dict[str, dict[str, float]] = field(default_factory=dict)  # each one's counts and time

    def add_stage(self, name: str, figures: dict[str, float]) -> None:
        if find_clean_commit() != self.commit:
            print(f"the tree has changed, so the next run will repeat {name}")
            return
        self.stages[name] = figures
        self.save()

    def save(self) -> None:
        try:
            FILE.parent.mkdir(parents=True, exist_ok=True)
            FILE.write_text(json.dumps(asdict(self)), encoding="utf-8")
        except OSError as error:
            print(f"corral: this run cannot be resumed: {error}", file=sys.stderr)


def open_progress(*, is_sampled: bool) -> Progress | None:
    """Continue this commit's unfinished run with its seed, unless another seed is set."""
    commit = find_clean_commit()
    if commit is None:
        print("this run cannot be resumed: it needs a git commit and a clean tree")
        return None
    seed = seeds.choose()
    earlier = _read_progress()
    is_seed_free = not os.environ.get(seeds.VARIABLE)
    is_same_run = earlier and earlier.commit == commit and earlier.is_sampled == is_sampled
    if is_same_run and (is_seed_free or earlier.seed == seed):
        print(f"resuming the unfinished run of {commit[:8]} (delete {FILE} to start again)")
        return earlier
    progress = Progress(commit, seed, is_sampled)
    progress.save()
    return progress


def find_clean_commit() -> str | None:
    commit = _run_git("rev-parse", "HEAD")
    changes = _run_git("status", "--porcelain", "--untracked-files=normal")
    return commit if changes == "" else None


def _run_git(*arguments: str) -> str | None:
    try:
        done = subprocess.run(["git", *arguments], capture_output=True, text=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return None
    return done.stdout.strip()


def _read_progress() -> Progress | None:
    try:
        return Progress(**json.loads(FILE.read_text(encoding="utf-8")))
    except OSError, ValueError, TypeError:
        return None
