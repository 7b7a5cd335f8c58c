"""`weave demo`: run `weave.lab.demo`, and print its steps as text or JSON."""

import json
import shutil
import sys
import time
from pathlib import Path

import click

from weave.install.kernel import check_kernel_options
from weave.lab import programs, userns
from weave.lab.demo import HOSTS, PASSWORD, DemoStep, run_demo, skipped_feature_messages


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print the steps as JSON when the demo has finished.")
def demo(as_json: bool) -> None:
    """Demonstrate weave on three temporary hosts on this machine.

    The demo changes nothing outside its network namespaces. Without root, it runs in a user namespace. The exit status
    is 0 only if every step passes.

    \b
    Example: weave demo
    """
    programs.add_sbin_to_path()
    programs.require_programs(programs.DEMO_PROGRAMS)
    userns.enter_temporary_namespaces()
    check_kernel_options()
    started = time.monotonic()
    is_live = sys.stdout.isatty() and not as_json
    rewind = "\r" if is_live else ""

    def report(step: DemoStep, is_done: bool) -> None:
        if is_live and not is_done:
            click.echo(f"  … {step.title}", nl=False)
        if as_json or not is_done:
            return
        mark = click.style("✓", fg="green") if step.ok else click.style("✗", fg="red")
        click.echo(f"{rewind}  {mark} {click.style(step.title, bold=True)}  {step.seconds:.1f} s")
        for message in step.messages:
            click.echo(f"      {message}")

    if not as_json:
        click.echo(f"weave demo: {len(HOSTS)} hosts in network namespaces, password {PASSWORD!r}")
    for omission in skipped_feature_messages():
        click.echo(omission, err=as_json)
    steps = run_demo(report)
    passed = all(step.ok for step in steps)
    seconds = round(time.monotonic() - started, 1)
    if as_json:
        rows = [{"title": step.title, "ok": step.ok, "seconds": step.seconds, "found": step.messages} for step in steps]
        click.echo(json.dumps({"ok": passed, "seconds": seconds, "steps": rows}, indent=2))
    elif passed:
        click.echo(f"All steps passed in {seconds} s. To create your own lab, run: {_command_name()} lab up 3")
    else:
        click.echo(f"This step failed: {steps[-1].title}", err=True)
    sys.exit(0 if passed else 1)


def _command_name() -> str:
    """Return how the user can run `weave`. A checkout has the command only in its virtual environment."""
    in_environment = Path(sys.executable).with_name("weave")
    return str(in_environment) if in_environment.exists() and not shutil.which("weave") else "weave"
