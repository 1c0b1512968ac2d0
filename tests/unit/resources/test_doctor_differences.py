"""How `flurm doctor --cluster` compares the reports of hosts."""

from flurm.cli.cluster.doctor import differences
from flurm.cli.cluster.doctor.survey import Report, Survey
from flurm.config.records import Config


def test_directory_is_not_called_shared_with_the_host_itself(monkeypatch):
    monkeypatch.setattr(differences, "directory_host_name", lambda config: "two")
    own, other = Report({"inode:0": "1", "marker:0": ""}), Report({"inode:0": "2"})
    findings = differences.compare(Survey("check", (), ("/home/alice",)), own, {"one": other, "two": own}, Config())
    (finding,) = (finding for area, finding in findings if area == "shared")
    assert "/home/alice is a different directory on one" in repr(finding)
