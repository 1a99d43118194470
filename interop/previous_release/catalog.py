"""Finds the applications in the modules of `applications/`."""

import importlib
import inspect
import pkgutil

from interop.previous_release import applications
from interop.previous_release.deployment import NODE, OVERLAPPING


def only_on(layout):
    """Limit the decorated application to one layout. NODE includes OVERLAPPING."""

    def limit(application):
        application.layout = layout
        return application

    return limit


def find_applications(layout=None):
    """Return the applications of a layout by name, by default those of all layouts."""
    found, layout = {}, NODE if layout == OVERLAPPING else layout
    for each in pkgutil.iter_modules(applications.__path__, f"{applications.__name__}."):
        module = importlib.import_module(each.name)
        for name, function in inspect.getmembers(module, inspect.isfunction):
            if function.__module__ == each.name and not name.startswith("_"):
                assert name not in found, f"{each.name} repeats the application {name}"
                found[name] = function
    return {
        name: function
        for name, function in found.items()
        if layout is None or getattr(function, "layout", layout) == layout
    }
