"""Which files a snapshot has: git's in a repository, `.flurmignore`, and the default of a laptop."""

import os
import random
import subprocess
import sys
from types import SimpleNamespace

import pytest

from flurm.client.batch_submit import _wants_snapshot
from flurm.client.errors import CommandError
from flurm.client.sync import selection
from flurm.client.sync.scan import scan
from tests.support.code_snapshots import LIMITS, git, needs_git, write_tree

DIRECTORIES = ("x", "y", "z", "x y", "[d]", ":(top)", "é")
NAMES = ("a.py", "a.log", "b c", "#b", "x", "!c", "-n", "*", "a\\b", "new\nline", '"q"', ":!a", "日本.py", ".env")
PATTERNS = (
    "*", "*/", "*.log", "*.py", "x", "x/", "/x", "x/*", "x/**", "**/x", "y/**/a.py", "x/y", "/*", "z/", "a.[lp]*",
    "b c", "\\#b", "# x", "**/z/x/", "/a.py", "[", "x/*.py", "*/a.py", "a.py  ", "**", ".env", "\\!c", "\\[d]/", "é/",
)  # fmt: skip
LAPTOP = SimpleNamespace(session=object())


@pytest.fixture(autouse=True)
def home(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("HOME", str(home := tmp_path_factory.mktemp("home")))
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    for name in ("XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL", "GIT_DIR", "GIT_INDEX_FILE"):
        monkeypatch.delenv(name, raising=False)
    return home


def files_of(root):
    return {path for path in scan(root, lambda: LIMITS).sizes if not path.endswith("ignore")}


def listed_by_git(root):
    listed = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    return {path for path in listed if (root / path).is_file() and not path.endswith("ignore")}


def touch(root, *paths):
    return write_tree(root, dict.fromkeys(paths, ""))


def repository(root, tracked=(), ignored=""):
    """Return a repository with a commit of the `tracked` files, and this .gitignore."""
    write_tree(touch(root, *tracked), {".gitignore": ignored})
    git(root, "init", "-q")
    git(root, "add", "-f", ".gitignore", *tracked)
    git(root, "commit", "-qm", "1")
    return root


def random_rules(rng):
    return "\n".join(rng.choice(["", "", "!"]) + pattern for pattern in rng.sample(PATTERNS, 3))


def write_random_trees(root, rng, count):
    """Write trees with random files and .gitignore files, and return the paths of the former."""
    files, rules = [], {}
    for number in range(count):
        directories = [str(number)]
        for _ in range(5):
            directories.append(f"{rng.choice(directories)}/{rng.choice(DIRECTORIES)}")
        paths = (f"{rng.choice(directories)}/{rng.choice(NAMES)}" for _ in range(15))
        files += [path for path in paths if path not in directories]
        rules |= {f"{path}/.gitignore": random_rules(rng) for path in (directories[0], *rng.sample(directories, 2))}
    write_tree(touch(root, *files), rules)
    return sorted(set(files))


@needs_git
@pytest.mark.parametrize("seed", range(4))
def test_snapshot_of_a_random_repository_has_what_git_lists(tmp_path, home, monkeypatch, seed):
    monkeypatch.setattr(selection, "MAX_UNTRACKED", 100)
    files = write_random_trees(tmp_path, rng := random.Random(seed), 30)
    git(tmp_path, "init", "-q")
    write_tree(tmp_path, {".git/info/exclude": "\n".join(rng.sample(PATTERNS[2:12], 2))})
    write_tree(home, {".config/git/ignore": ".env\n*.log"})
    git(tmp_path, "--literal-pathspecs", "add", "-f", "--", *rng.sample(files, len(files) // 4))
    for path in rng.sample(files, len(files) // 10):
        (tmp_path / path).unlink()
    assert 50 < len(listed := listed_by_git(tmp_path)) < 0.8 * len(files)
    assert files_of(tmp_path) == listed
    for name in map(str, range(3)):
        assert files_of(tmp_path / name) == listed_by_git(tmp_path / name)


@needs_git
@pytest.mark.parametrize("name", [".gitignore", ".flurmignore"])
def test_random_ignore_files_outside_a_repository_mean_what_they_do_to_git(tmp_path, name):
    write_random_trees(tmp_path, random.Random(name), 100)
    git(tmp_path, "init", "-q")
    listed = listed_by_git(tmp_path)
    (tmp_path / ".git").rename(tmp_path / ".hg")
    for path in list(tmp_path.rglob(".gitignore")):
        path.rename(path.with_name(name))
    assert files_of(tmp_path) == listed


@needs_git
def test_submodule_and_nested_repository_follow_their_own_rules(tmp_path):
    library = repository(tmp_path / "library", ["data/loader.py"], "*.key")
    root = repository(tmp_path / "project", ["base.yaml"], "data/\n*.yaml\nhidden/")
    git(root, "submodule", "add", library, "library")
    repository(root / "clone", ["c.yaml"], "*.pem")
    repository(root / "hidden", ["h.py"])
    touch(root, "data/set.bin", "library/a.key", "library/new.py", "clone/a.pem")
    assert files_of(root) == {".gitmodules", "base.yaml", "library/data/loader.py", "library/new.py", "clone/c.yaml"}


@needs_git
def test_uninitialized_submodule_is_an_empty_directory(tmp_path):
    root = repository(tmp_path / "project")
    git(root, "submodule", "add", repository(tmp_path / "library", ["a.py"]), "library")
    git(root, "submodule", "deinit", "-f", "library")
    assert files_of(root) == {".gitmodules"} and scan(root, lambda: LIMITS).directories == ["library"]


@needs_git
def test_repository_below_a_plain_directory_is_asked(tmp_path):
    write_tree(touch(repository(tmp_path / "a", ["a.py"]), "key"), {".git/info/exclude": "key"})
    assert files_of(tmp_path) == {"a/a.py"}


@needs_git
def test_linked_worktree_uses_the_personal_and_the_shared_excludes(tmp_path, home):
    write_tree(home, {".config/git/ignore": ".env"})
    root = write_tree(repository(tmp_path / "project", ["a.py"]), {".git/info/exclude": "deploy.key"})
    git(root, "worktree", "add", "../branch")
    assert files_of(touch(tmp_path / "branch", ".env", "deploy.key")) == {"a.py"}


@needs_git
def test_variables_of_a_hook_do_not_select_another_repository(tmp_path, monkeypatch):
    root = write_tree(touch(repository(tmp_path / "a", ["a.py"]), "key"), {".git/info/exclude": "key"})
    monkeypatch.setenv("GIT_DIR", str(repository(tmp_path / "b", ["key"]) / ".git"))
    assert files_of(root) == {"a.py"}


@needs_git
def test_directory_is_sent_without_files_unless_it_is_ignored(tmp_path):
    touch(repository(tmp_path, ignored="*.log\ncache/"), "logs/a.log", "cache/a")
    (tmp_path / "out/new").mkdir(parents=True)
    assert sorted(scan(tmp_path, lambda: LIMITS).directories) == ["logs", "out", "out/new"]


@needs_git
def test_name_that_is_not_utf_8_is_matched(tmp_path):
    touch(repository(tmp_path, ["caf\udce9.key"], "*.key"), "th\udce9.key", "th\udce9.py")
    assert files_of(tmp_path) == {"caf\udce9.key", "th\udce9.py"}


@pytest.mark.parametrize("has_git", [False, pytest.param(True, marks=needs_git)])
class TestWithAndWithoutGit:
    @pytest.fixture
    def project(self, tmp_path, has_git):
        return lambda ignored: (
            repository(tmp_path, ignored=ignored) if has_git else write_tree(tmp_path, {".gitignore": ignored})
        )

    def test_flurmignore_overrides_gitignore(self, project):
        root = touch(project("\\[data]/\n*.tmp\n*.yaml"), "[data]/a/a.csv", "[data]/b.tmp", "d/notes.md", "a.yaml")
        write_tree(root, {".flurmignore": "!\\[data]/\nnotes.*\n!a.yaml", "d/.gitignore": "!notes.md"})
        assert files_of(root) == {"[data]/a/a.csv", "a.yaml"}

    def test_selecting_a_directory_does_not_bring_back_its_ignored_files(self, project):
        root = touch(project(".env"), "src/a.py", "src/.env", "src/keys/a", "other.py")
        assert files_of(write_tree(root, {".flurmignore": "/*\nkeys/\n!/src/"})) == {"src/a.py"}

    def test_only_flurmignore_brings_in_version_control(self, project):
        root = touch(project("!*\n!.git\n!.hg"), ".hg/store", "a.py")
        assert files_of(root) == {"a.py"}
        assert files_of(write_tree(root, {".flurmignore": "!.hg"})) == {"a.py", ".hg/store"}

    def test_hidden_entries_of_the_home_directory_are_left_out(self, project, monkeypatch):
        root = touch(project("!.*"), "me/.ssh/id_ed25519", "me/.netrc", "me/a.py", "me/exp/.env")
        monkeypatch.setenv("HOME", str(root / "me"))
        assert files_of(root / "me") == {"a.py", "exp/.env"} and files_of(root) == {"me/a.py", "me/exp/.env"}


@needs_git
def test_flurmignore_leaves_out_tracked_files_and_brings_in_git(tmp_path):
    write_tree(repository(tmp_path, ["docs/a.md", "a.py"], "HEAD"), {".flurmignore": "docs/\n!.git"})
    assert {"a.py", ".git/HEAD"} <= (files := files_of(tmp_path)) and "docs/a.md" not in files


@needs_git
def test_subdirectory_inherits_the_rules_of_its_repository(tmp_path):
    repository(tmp_path, ["exp/kept.ckpt", "other.py"], "*.ckpt\n/exp/out")
    write_tree(touch(tmp_path, "exp/a.py", "exp/a.ckpt", "exp/out/b", "exp/a.md"), {".flurmignore": "*.md"})
    assert files_of(tmp_path / "exp") == {"a.py", "kept.ckpt"}


@needs_git
def test_ignored_directory_that_is_sent_keeps_the_other_rules(tmp_path):
    touch(repository(tmp_path, ignored="scratch/\n.env"), "scratch/exp/lib/a.py", "scratch/exp/.env")
    assert files_of(tmp_path / "scratch/exp") == {"lib/a.py"}


@needs_git
def test_repository_that_ignores_everything_says_nothing_about_a_directory(tmp_path):
    write_tree(touch(repository(tmp_path, ignored="*"), "exp/a.py", "exp/a.key"), {"exp/.gitignore": "*.key"})
    assert files_of(tmp_path / "exp") == {"a.py"}


def test_repository_is_refused_without_git(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert files_of(touch(tmp_path, "a.py")) == {"a.py"}
    with pytest.raises(CommandError, match=r"cannot run git: .*\nInstall git, or use --no-sync"):
        scan(touch(tmp_path, ".git/HEAD"), lambda: LIMITS)


@needs_git
@pytest.mark.parametrize(("path", "reason"), [(".git/index", "index file"), (".git/HEAD", "not a git repository")])
def test_repository_that_git_cannot_read_is_refused(tmp_path, path, reason):
    with pytest.raises(
        CommandError, match=rf"(?s)cannot ask git for the files of the repository {tmp_path}: .*{reason}"
    ):
        scan(write_tree(repository(tmp_path), {path: "damaged"}), lambda: LIMITS)


@needs_git
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to give a repository to another user")
def test_repository_of_another_user_is_refused_with_gits_advice(tmp_path):
    os.chown(repository(tmp_path), 41001, 41001)
    with pytest.raises(CommandError, match=r"safe\.directory"):
        scan(tmp_path, lambda: LIMITS)


@needs_git
def test_ignore_file_that_git_cannot_read_is_refused(tmp_path):
    (touch(repository(tmp_path), "sub/a.key") / "sub/.gitignore").symlink_to(".gitignore")
    with pytest.raises(CommandError, match=r"unable to access 'sub/\.gitignore'"):
        scan(tmp_path, lambda: LIMITS)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_ignore_file_is_read_as_editors_save_it(tmp_path, encoding, newline):
    rules = newline.join(["données/", "*.key", ""]).encode(encoding)
    write_tree(touch(tmp_path, "données/a", "a.key", "a.py"), {".flurmignore": rules})
    assert files_of(tmp_path) == {"a.py"}


def test_pattern_matches_in_an_ascii_locale(tmp_path):
    write_tree(touch(tmp_path, "clé"), {".flurmignore": "clé"})
    program = "import pathlib, flurm.client.sync.selection as s; print(len([*s.select_entries(pathlib.Path.cwd())]))"
    environment = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    assert subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, env=environment) == b"1\n"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "cp1252"])
def test_ignore_file_in_another_encoding_is_refused(tmp_path, encoding):
    write_tree(tmp_path, {".flurmignore": ("*.key" if encoding == "utf-16-le" else "données/").encode(encoding)})
    with pytest.raises(CommandError, match=r"\.flurmignore .*; save it as UTF-8"):
        scan(tmp_path, lambda: LIMITS)


@pytest.mark.parametrize("chdir", [None, "project"])
@pytest.mark.parametrize("directory", ["disk/me", "disk", "users", "/"])
def test_laptop_does_not_send_its_home_or_a_parent_by_default(tmp_path, monkeypatch, directory, chdir):
    touch(tmp_path, "disk/me/project/a", "disk/project/a", "users/project/a")
    (tmp_path / "users/me").symlink_to("../disk/me")
    monkeypatch.setenv("HOME", str(tmp_path / "users/me"))
    monkeypatch.chdir(tmp_path / directory)
    warnings = []
    assert not _wants_snapshot([], chdir if directory != "/" else None, LAPTOP, warnings.append, False)
    assert len(warnings) == 1 and warnings[0].startswith("the job runs without a snapshot")
    assert _wants_snapshot([("sync", None)], None, LAPTOP, pytest.fail, False)


def test_laptop_sends_a_directory_in_its_home_by_default(home, monkeypatch):
    monkeypatch.chdir(touch(home / "project"))
    assert _wants_snapshot([], None, LAPTOP, pytest.fail, False)
