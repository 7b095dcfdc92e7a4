"""The demo's traffic and kills."""
