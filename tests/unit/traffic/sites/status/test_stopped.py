"""The note about host names that no running container has."""

from weave.traffic.sites.status.stopped import unserved_name_notes


def test_the_note_names_the_project_to_release():
    [note] = unserved_name_notes({"a.example.com": "photos", "b.example.com": "photos"})
    assert "`weave sites release PROJECT` for photos" in note.text
