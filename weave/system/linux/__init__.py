"""System calls and files of /proc that the standard library does not wrap."""
