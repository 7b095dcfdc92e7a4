"""A2A 1.0 and 0.3 client (JSON-RPC over HTTP). Start reading at `agents`."""
