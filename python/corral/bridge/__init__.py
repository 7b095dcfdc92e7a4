"""The bridge: turns mentions in Matrix rooms into A2A tasks, through a durable ledger."""

import sys

if sys.version_info >= (3, 15):
    from corral.bridge.mautrix_types import import_types

    import_types()
