"""Tests of the record of guest bridges."""
