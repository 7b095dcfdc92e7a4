"""The name by which installed units and launchers start `corral.main`, up to release 0.10."""

from corral.main import cli

if __name__ == "__main__":
    cli()
