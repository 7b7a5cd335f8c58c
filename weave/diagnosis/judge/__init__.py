"""The judge: one pure function from the observations of `weave check` to its result (`verdict.judge`). No I/O.

The judge compares observations with each other, and records what it finds as qualifiers of the findings.
`graph` links each symptom to its cause with the rows of `fault_table`, and `weave.diagnosis.render` words the result.
`weave.api.diagnosis.severity` has the rules that turn the qualifiers into a severity.

The judge reads no nickname and no message, except to fill a code's template. `scripts/lint_wiring.py` enforces that.
"""
