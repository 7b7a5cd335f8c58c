"""Run benches, combine their results, and publish them."""
