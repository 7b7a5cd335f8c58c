"""The rules and limits that several tables share. No I/O."""
