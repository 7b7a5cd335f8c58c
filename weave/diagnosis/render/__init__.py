"""The renderer: the only part of the evaluation that reads nicknames and messages. No I/O.

`messages` words what the judge has decided, and `display` prepares the judged findings for a reader.
"""
