"""The `cowboy run` process and the handlers of its control socket."""
