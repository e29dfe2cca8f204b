"""The deletion of an instance's files, beside a supervisor that still writes its own."""

from kavka.management.instances.home import Home
from kavka.runtime.atomic_file import atomic_file


def test_a_write_of_the_supervisor_outlasts_the_deletion_of_the_data(tmp_path):
    folder = Home(tmp_path).folder("shop")
    (folder.path / "broker-1").mkdir(parents=True)
    with atomic_file(folder.path / "supervisor.problems") as file:
        file.write(b"{}")
        folder.clear()
    assert [each.name for each in folder.path.iterdir()] == ["supervisor.problems"]


def test_an_interrupted_write_does_not_keep_the_directory(tmp_path):
    folder = Home(tmp_path).folder("shop")
    folder.path.mkdir()
    (folder.path / ".kavka-0123456789ab.part").touch()
    folder.clear()
    folder.delete_record()
    assert not folder.path.exists()


def test_a_directory_with_a_temporary_files_name_is_deleted(tmp_path):
    folder = Home(tmp_path).folder("shop")
    (folder.path / ".kavka-0123456789ab.part").mkdir(parents=True)
    folder.clear()
    folder.delete_record()
    assert not folder.path.exists()
