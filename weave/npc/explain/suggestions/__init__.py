"""Write policies and labels that allow a connection or the recorded flows. No I/O."""
