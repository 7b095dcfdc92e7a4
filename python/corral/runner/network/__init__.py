"""The closed network of an isolated sandbox, and the proxy that is its only way out.

Each sandbox has a proxy of its own, which is its parent process:

    runner ── proxy_main ── bwrap --unshare-net ── listeners, which becomes the agent

So a proxy needs no password to know its conversation, a download costs the runner nothing, and a
sandbox cannot outlive its proxy. The runner and the proxy share only files that no agent can see.
"""
