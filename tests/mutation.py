"""Measures how many random bugs the simulator catches with unconstrained seeds.

`plant` edits the sources, so run it in a scratch checkout. Each mutation skips a branch, ignores
part of a condition or omits a call, but only if the variable BASALT_MUTATIONS lists its number. One
build therefore contains all of them, and the reference instances have them too.

`measure` enables all surviving mutations together, so a clean seed costs one run. If a seed fails,
it bisects them. A mutation is caught if a seed fails with it alone and passes without it.

`suite` instead runs a test command once for each mutation, which is caught if that command fails.
"""

import argparse
import json
import os
import random
import re
import signal
import subprocess
from pathlib import Path

MANIFEST = Path("target/mutations.json")
SOURCES = [
    *(f"core/src/statements/{name}" for name in ("backup_service", "ddl", "engine", "follower")),
    *(f"core/src/topology/{name}" for name in ("feed", "publisher", "rebalance")),
    *(f"core/src/transactions/{name}" for name in ("advisory", "txn")),
    *(f"core/src/context/{name}" for name in ("state", "replicas")),
    *(f"core/src/{name}" for name in ("entry/dispatch", "persistence", "statements/query")),
    "core/src/user_code/call",
    *(f"core/{name}/src" for name in ("shard", "exec", "routine", "subscriber")),
    *(f"core/{name}/src" for name in ("storage", "lsm", "consensus")),
    "core/planner/src/optimizer",
]
# Lines whose only effect is on logs, statistics, costs or the simulator's own probes.
UNOBSERVABLE = re.compile(r"\w!|metric|counter|stats|statistics|charge|work\(\)|reserve\(|\blet\b")
# Each operator is a pattern for a formatted line, and its replacement. `{on}` is evaluated only if
# the mutation would change the outcome.
OPERATORS = [
    (re.compile(r"(\s*(?:\} else )?if )(.+)( \{)"), r"\1(\2) && !{on}\3"),
    (re.compile(r"(\s*&& )([^;]+[^;,])(;?)"), r"\1((\2) || {on})\3"),
    (re.compile(r"(\s*\|\| )([^;]+[^;,])(;?)"), r"\1((\2) && !{on})\3"),
    (re.compile(r"(\s*)([a-z_][\w.:]*\(.*\)(?:\.await)?\??;)"), r"\1if !{on} { \2 }"),
]
SWITCH = """
fn is_mutated(number: usize) -> bool {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    static REACHED: [AtomicBool; COUNT] = [const { AtomicBool::new(false) }; COUNT];
    static ENABLED: LazyLock<Vec<usize>> = LazyLock::new(|| {
        let list = std::env::var("BASALT_MUTATIONS").unwrap_or_default();
        list.split(',').filter_map(|number| number.parse().ok()).collect()
    });
    let is_first = !REACHED[number].swap(true, Relaxed);
    if is_first && std::env::var_os("BASALT_QUIET_MUTATIONS").is_none() {
        eprintln!("reached mutation {number}");
    }
    ENABLED.contains(&number)
}
"""


def mutate(before, line, after):
    """Returns `line` with a mutation, or None. `before` and `after` are the adjacent lines."""
    is_balanced = line.count("(") == line.count(")") and line.count("[") == line.count("]")
    if not is_balanced or UNOBSERVABLE.search(line):
        return None
    before, text, after = before.strip(), line.strip(), after.strip()
    if text.startswith(("&&", "||")):
        # The operand must end on this line, and `||` must not start a closure.
        is_complete = text.endswith(";") or after.startswith((text[:2], "{"))
        if not is_complete or "{" in text or "=>" in text or before.endswith(("=", "(", ",")):
            return None
    elif not before.endswith((";", "{", "}")) and not before.startswith("//"):
        return None
    for pattern, replacement in OPERATORS:
        if match := pattern.fullmatch(line):
            return match.expand(replacement)
    return None


def sites(path):
    """Yields the index and the mutated text of each line of `path` that can be mutated."""
    text = path.read_text().split("#[cfg(test)]")[0]
    lines, is_const = text.split("\n"), False
    for index in range(1, len(lines) - 1):
        if re.search(r"\bfn \w", lines[index]):
            is_const = "const fn" in lines[index]
        if not is_const and (mutated := mutate(*lines[index - 1 : index + 2])):
            yield index, mutated


def plant(count, seed, sources):
    paths = sorted(path for source in sources for path in Path(source).rglob("*.rs"))
    paths = [path for path in paths if "test" not in str(path) and "explain" not in str(path)]
    candidates = [(path, *site) for path in paths for site in sites(path)]
    chosen, manifest = sorted(random.Random(seed).sample(candidates, count)), []
    for number, (path, index, mutated) in enumerate(chosen):
        lines = path.read_text().split("\n")
        manifest.append(f"{path}:{index + 1}: {lines[index].strip()}")
        lines[index] = mutated.replace("{on}", f"crate::is_mutated({number})")
        path.write_text("\n".join(lines))
    for crate in {str(path).split("/src/")[0] for path, _, _ in chosen}:
        with open(f"{crate}/src/lib.rs", "a") as root:
            root.write(SWITCH.replace("COUNT", str(count)))
    MANIFEST.parent.mkdir(exist_ok=True)
    MANIFEST.write_text(json.dumps(manifest, indent=0))
    print(f"planted {count} of {len(candidates)} possible mutations")


def run(arguments, seed, enabled):
    """Runs `seed`. Returns the failed check or None, and the mutations that it has reached."""
    # No bundle can be written below the null device, which saves a second run.
    command = [arguments.simulator, "run", f"--seed={seed}", f"--bundles={os.devnull}/none"]
    environment = os.environ | {"BASALT_MUTATIONS": ",".join(map(str, enabled))}
    try:
        done = subprocess.run(
            command, env=environment, capture_output=True, timeout=arguments.timeout
        )
        check = re.search(rb"check (\w+) failed", done.stdout)
        failure = (check[1].decode() if check else "crash") if done.returncode else None
        log = done.stderr
    except subprocess.TimeoutExpired as expired:
        failure, log = "timeout", expired.stderr or b""
    return failure, {int(number) for number in re.findall(rb"reached mutation (\d+)", log)}


def culprits(arguments, seed, suspects):
    """Yields each of `suspects` that makes `seed` fail by itself, with the check that fails."""
    for half in (suspects[::2], suspects[1::2]) if len(suspects) > 1 else (suspects,):
        failure, reached = run(arguments, seed, half)
        if failure and len(half) == 1:
            yield half[0], failure
        elif failure and (rest := [number for number in half if number in reached]):
            yield from culprits(arguments, seed, rest)


def measure(arguments):
    manifest = json.loads(MANIFEST.read_text())
    survivors = {number: 0 for number in range(len(manifest)) if number not in arguments.skip}
    total, (first, end) = len(survivors), map(int, arguments.seeds.split(".."))
    for seed in range(first, end):
        failure, reached = run(arguments, seed, survivors)
        if failure:
            failure, reached = run(arguments, seed, [])
            if failure:
                print(f"seed {seed} fails check {failure} without any mutation", flush=True)
                continue
            for number, check in culprits(arguments, seed, sorted(reached & survivors.keys())):
                print(f"caught {number} by {check}, seed {seed}: {manifest[number]}", flush=True)
                del survivors[number]
        for number in reached & survivors.keys():
            survivors[number] += 1
    for number, runs in survivors.items():
        print(f"missed {number}, reached by {runs} seeds: {manifest[number]}")
    unreached = list(survivors.values()).count(0)
    print(f"mutations {total}, caught {total - len(survivors)}, never reached {unreached}")


def passes(arguments: argparse.Namespace, mutation: str) -> bool:
    """Returns whether the test command succeeds in time with `mutation`, which may be empty."""
    environment = os.environ | {"BASALT_MUTATIONS": mutation, "BASALT_QUIET_MUTATIONS": "1"}
    with (
        MANIFEST.with_name(f"mutation-{mutation or 'none'}.log").open("w") as log,
        subprocess.Popen(
            arguments.command, env=environment, stdout=log, stderr=log, start_new_session=True
        ) as tests,
    ):
        try:
            return tests.wait(arguments.timeout) == 0
        except subprocess.TimeoutExpired:
            os.killpg(tests.pid, signal.SIGKILL)
            return False


def run_suite(arguments: argparse.Namespace) -> None:
    manifest = json.loads(MANIFEST.read_text())
    if not passes(arguments, ""):
        raise SystemExit("the command fails without a mutation: see target/mutation-none.log")
    caught = 0
    for number, line in enumerate(manifest):
        is_caught = not passes(arguments, str(number))
        caught += is_caught
        print(f"{number} {'caught' if is_caught else 'survived'}: {line}", flush=True)
    print(f"mutations {len(manifest)}, caught {caught}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    commands = parser.add_subparsers(required=True)
    planting = commands.add_parser("plant", help="add switched mutations to the sources")
    planting.add_argument("--count", type=int, default=100)
    planting.add_argument("--seed", default="0", help="selects the lines, such as a commit hash")
    planting.add_argument("--sources", nargs="+", default=SOURCES, help="the folders to mutate")
    planting.set_defaults(action=lambda given: plant(given.count, given.seed, given.sources))
    testing = commands.add_parser("suite", help="report the mutations that a test command catches")
    testing.add_argument("--timeout", type=float, default=5400, help="seconds per run")
    testing.add_argument("command", nargs="+", help="the command and its arguments, after --")
    testing.set_defaults(action=run_suite)
    measuring = commands.add_parser("measure", help="report the mutations that seeds catch")
    measuring.add_argument("simulator", help="basalt-sim, built from the mutated sources")
    measuring.add_argument("--seeds", default="0..1000", help="A..B, with B excluded")
    measuring.add_argument("--skip", type=int, nargs="*", default=[], help="mutations to leave off")
    measuring.add_argument("--timeout", type=float, default=120, help="seconds per run")
    measuring.set_defaults(action=measure)
    arguments = parser.parse_args()
    arguments.action(arguments)


if __name__ == "__main__":
    main()
