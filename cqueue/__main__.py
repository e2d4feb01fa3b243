"""The entry point of the command `cqueue`, and of `python -m cqueue`."""

import signal
import sys


def main() -> None:
    """Run the command."""
    command = "".join(sys.argv[1:2])
    if (command == "serve" or command.startswith("--")) and hasattr(signal, "SIGHUP"):
        # A reload would kill a node that is still importing its modules. It has nothing to reload yet.
        signal.signal(signal.Signals["SIGHUP"], signal.SIG_IGN)
    from cqueue import cli  # noqa: PLC0415 - takes most of the time of the start

    cli.main()


if __name__ == "__main__":
    main()
