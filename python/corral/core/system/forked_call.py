"""Call a function in a child process, so that the memory of its imports is freed afterwards."""

import contextlib
import gc
import os
import pickle
from collections.abc import Callable


def call_in_child[Result](function: Callable[[], Result]) -> Result:
    """Return a copy of the function's result. The caller must have only one thread.

    The function must have no side effects: if the child fails, this process repeats the call, so
    that an error is raised here with its own type and traceback.
    """
    reading, writing = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            gc.disable()  # a collection would copy the parent's pages
            os.close(reading)
            with os.fdopen(writing, "wb") as output:
                pickle.dump(function(), output)
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        data = pipe.read()
    with contextlib.suppress(ChildProcessError):  # if our parent left SIGCHLD ignored
        os.waitpid(pid, 0)
    with contextlib.suppress(EOFError, pickle.UnpicklingError):
        result: Result = pickle.loads(data)  # noqa: S301  our own child wrote it
        return result
    return function()
