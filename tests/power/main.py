"""Cuts the power under the real programs. docs/internals/simulation.md describes the scenarios."""

import argparse
import math
import multiprocessing
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from disks import MKFS
from errors import RigError, Violation
from scenarios import backups, campaign, chores, first_day, recover, second_cut, starts, stays_off, upgrade
from trial import Settings, Trial


@dataclass(frozen=True)
class Scenario:
    run: Callable[[Trial], None]
    short_rounds: int
    long_rounds: int
    # More rounds than these go on with the next seed, and so with other disks and another cluster.
    rounds_per_seed: int


SCENARIOS = {
    "starts": Scenario(starts.run, short_rounds=20, long_rounds=1000, rounds_per_seed=250),
    "second-cut": Scenario(second_cut.run, short_rounds=8, long_rounds=200, rounds_per_seed=100),
    "recover": Scenario(recover.run, short_rounds=4, long_rounds=150, rounds_per_seed=75),
    "backups": Scenario(backups.run, short_rounds=2, long_rounds=20, rounds_per_seed=10),
    "stays-off": Scenario(stays_off.run, short_rounds=2, long_rounds=30, rounds_per_seed=5),
    "first-day": Scenario(first_day.run, short_rounds=0, long_rounds=20, rounds_per_seed=5),
    "chores": Scenario(chores.run, short_rounds=0, long_rounds=18, rounds_per_seed=6),
    "upgrade": Scenario(upgrade.run, short_rounds=0, long_rounds=10, rounds_per_seed=5),
    "campaign": Scenario(campaign.run, short_rounds=3, long_rounds=100, rounds_per_seed=25),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scenario", action="append", choices=SCENARIOS, help="run only these")
    parser.add_argument("--short", action="store_true", help="run the few rounds that each merge needs")
    parser.add_argument("--rounds", type=int, help="run so many rounds of each scenario")
    parser.add_argument("--percent", type=int, default=100, help="run this part of the rounds, rounded up")
    parser.add_argument("--from", dest="seed", type=int, default=1, help="the first seed")
    parser.add_argument("--file-system", choices=MKFS, help="by default, each seed chooses ext4 or xfs")
    parser.add_argument("--old", type=Path, help="the folder of the programs that are upgraded")
    parser.add_argument("--work", type=Path, required=True, help="has the compiled C files, and gets the logs")
    return parser.parse_args()


def run_trial(name: str, settings: Settings, seed: int, rounds: int, logs: Path) -> None:
    """Prints the result, and exits with 1 after a failure. Only then does it keep the logs."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    began = time.monotonic()
    trial = Trial(settings, seed, rounds, logs)
    try:
        SCENARIOS[name].run(trial)
        trial.check_programs()
        trial.check_cuts()
    except (Violation, RigError) as error:
        verdict = "VIOLATION" if isinstance(error, Violation) else "PROVES NOTHING"
        print(f"{verdict}: {name} ({', '.join(trial.description)}), round {trial.round}: {error}")
        print(f"  logs: {logs}")
        print(f"  to repeat: make test-power SCENARIO={name} FROM={seed} ROUNDS={rounds}", flush=True)
        trial.keep_evidence()
        sys.exit(1)
    finally:
        trial.close()
    seconds = time.monotonic() - began
    print(f"passed: {name} ({', '.join(trial.description)}): {trial.summary()}, {seconds:.0f} s", flush=True)
    shutil.rmtree(logs)


def main() -> None:
    arguments = parse_arguments()
    work = arguments.work.resolve()
    programs = Path(os.environ["TORUS_BIN_DIR"]).resolve()
    settings = Settings(programs, arguments.old and arguments.old.resolve(), work, arguments.file_system)
    exit_codes = []
    for name in arguments.scenario or SCENARIOS:
        scenario = SCENARIOS[name]
        total = arguments.rounds or (scenario.short_rounds if arguments.short else scenario.long_rounds)
        total = math.ceil(total * arguments.percent / 100)
        for seed, done in enumerate(range(0, total, scenario.rounds_per_seed), arguments.seed):
            rounds = min(scenario.rounds_per_seed, total - done)
            logs = work / "logs" / f"{name}-{seed}"
            process = multiprocessing.Process(target=run_trial, args=(name, settings, seed, rounds, logs))
            process.start()
            process.join()
            exit_codes.append(process.exitcode)
    if not exit_codes:
        sys.exit("no round has run; set ROUNDS")
    if failures := len(exit_codes) - exit_codes.count(0):
        sys.exit(f"FAILED: {failures} of {len(exit_codes)} trials")
    print(f"PASSED: {len(exit_codes)} trials")


if __name__ == "__main__":
    main()
