"""The values of metrics, flows and notifications."""
