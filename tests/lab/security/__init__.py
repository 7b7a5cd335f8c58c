"""Admission, encryption, revocation, anti-spoofing and malformed input."""
