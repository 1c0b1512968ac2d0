"""Which of a job's files make `flurm continue` ask for --force."""

import json
from pathlib import PurePosixPath

import pytest

from flurm.client.rerun import lost_saves
from flurm.client.rerun.lost_saves import JobIds, NamedSave, WrittenFiles
from flurm.trees.listing import DIRECTORY, FILE, Entry

NAME = "job-12-0a1b2c"
ROOT = f"/home/dana/.flurm/jobs/{NAME}"
SAVES = [
    "out/checkpoint-500/model.safetensors",
    "out/model_0004999.pth",
    "out/run 1/last.pt",
    "out/tf/ckpt-5.data-00000-of-00001",
    "out/7/weights",
    "out/train.log",
    "out/results.json",
]
READS_ID = "os.environ['SLURM_JOB_ID']"
SINGLE = JobIds(job=12, array=0, first=12)


def written(*paths, outputs=(), size=10):
    """Return files that were written in this order, with their directories. A path that ends in / is a directory."""
    files = [
        Entry(DIRECTORY if path[-1] == "/" else FILE, path.rstrip("/"), 0, n, size) for n, path in enumerate(paths)
    ]
    parents = {str(parent) for path in paths for parent in PurePosixPath(path).parents} - {"."}
    return WrittenFiles([*(Entry(DIRECTORY, path) for path in sorted(parents)), *files], outputs)


def save_in_index(path, text):
    files = written(*SAVES, path, outputs=["stdout-of-job", "mine.txt"])
    return files.find_save_in_index(path, text.encode(), NAME) if path in files.list_index_files() else None


def named_save(*paths, command="python train.py", code=READS_ID, ids=SINGLE, outputs=()):
    return written(*paths, outputs=outputs).find_save_named_after_id(ids, command, lambda: code)


@pytest.mark.parametrize(
    ("path", "text", "save"),
    [
        (
            "out/checkpoint-500/trainer_state.json",
            json.dumps({"best_metric": 1, "best_model_checkpoint": f"{ROOT}/out/checkpoint-500"}, indent=2),
            "out/checkpoint-500",
        ),
        ("out/tf/checkpoint", f'model_checkpoint_path: "{ROOT}/out/tf/ckpt-5"\n', "out/tf/ckpt-5"),
        ("out/last_checkpoint", f"{ROOT}/out/model_0004999.pth", "out/model_0004999.pth"),
        ("latest.txt", f"{ROOT}/out/7\n", "out/7"),
        ("logs/latest.txt", f"the best one is {ROOT}/out/run 1/last.pt\n", "out/run 1/last.pt"),
        ("where", f"3 {ROOT}/out/model_0004999.pth 0.25\n", "out/model_0004999.pth"),
        ("run.json", f'{{"dir": "{ROOT}/out", "newest one": "{ROOT}/out/7/"}}', "out/7"),
        ("run.json", json.dumps([f"{ROOT}/out/checkpoint-500"]).replace("/", "\\/"), "out/checkpoint-500"),
        ("run.yaml", f"path: /mnt/through/a/link/{NAME}/./out//model_0004999.pth\n", "out/model_0004999.pth"),
    ],
)
def test_index_that_names_a_save_by_its_old_path_is_found(path, text, save):
    assert save_in_index(path, text) == save


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("wandb/run-1/files/wandb-metadata.json", f'{{"args": ["--out", "{ROOT}/out/model_0004999.pth"]}}'),
        ("out/.hydra/hydra.yaml", f"cwd: {ROOT}\noutput_dir: {ROOT}/out/7\n"),
        ("lightning_logs/version_0/hparams.yaml", f"save_to: {ROOT}/out/model_0004999.pth\n"),
        ("out/args.json", f'{{"resume": "{ROOT}/out/checkpoint-500"}}'),
        ("run.json", f'{{"keep_last": 2, "checkpoint_dir": "{ROOT}/out", "cwd": "{ROOT}/", "seed": "{ROOT}/out/7"}}'),
        ("run.json", f'{{"program": "{ROOT}/train.py", "log": "{ROOT}/out/train.log", "me": "{ROOT}/run.json"}}'),
        ("run.json", f'{{"scores": "{ROOT}/out/results.json"}}'),
        ("out/log.txt", f"{ROOT}/out/model_0004999.pth\n"),
        ("mine.txt", f"{ROOT}/out/model_0004999.pth\n"),
        ("train.txt", f"Saving model to {ROOT}/out/model_0004999.pth\n"),
        ("latest.txt", "out/model_0004999.pth\n"),
        ("latest.txt", f"{ROOT}/out/deleted.pth\n"),
        ("latest.txt", "/home/dana/.flurm/jobs/job-11-ffffff/out/model_0004999.pth\n"),
        ("latest", f"\0{ROOT}/out/model_0004999.pth"),
    ],
)
def test_logs_and_records_of_settings_name_no_save(path, text):
    assert save_in_index(path, text) is None


def test_reading_is_bounded_and_begins_with_the_newest_likely_index():
    others = [f"sample-{number}.txt" for number in range(100)]
    paths = written("a/trainer_state.json", "b/trainer_state.json", *others).list_index_files()
    assert paths[:2] == ["b/trainer_state.json", "a/trainer_state.json"]
    assert len(paths) == lost_saves.MAX_INDEX_FILES


def test_only_a_state_file_is_read_if_it_is_large():
    files = written("a/trainer_state.json", "b/trainer_state.json", "vocab.json", size=lost_saves.MAX_STATE_FILE_BYTES)
    assert files.list_index_files() == ["b/trainer_state.json"]


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("model-12.pt", "model-12.pt"),
        ("model12.pt", "model12.pt"),
        ("state_12.json", "state_12.json"),
        ("runs/12/progress.txt", "runs/12"),
        ("logs/run_12_3/checkpoints/last.ckpt", "logs/run_12_3"),
        ("runs/2027-01-10_12/model.pt", "runs/2027-01-10_12"),
        ("runs/train-12/", "runs/train-12"),
    ],
)
def test_save_named_after_the_id_counts_only_if_the_program_mentions_the_variable(path, name):
    assert named_save(path) == NamedSave(name, "SLURM_JOB_ID")
    assert named_save(path, command="train $SLURM_JOBID", code="") == NamedSave(name, "SLURM_JOBID")
    assert named_save(path, code="") is None


@pytest.mark.parametrize(
    "paths",
    [
        "slurm-12.out",
        "train_12.log logs/12.txt results-12.json loss-12.png",
        "tb/12/events.out.tfevents.1700.gpu1.12.0 tb/12/hparams.yaml",
        "model-112.pt model-012.pt model-0.12.pt model-12b.pt",
        "epoch=12-step=12.ckpt outputs/2027-01-12/12-30-12/model.pt",
        "ckpt-11.pt ckpt-12.pt",
        "ckpt-12.pt ckpt-13.pt",
    ],
)
def test_logs_and_other_numbers_do_not_count(paths):
    assert named_save(*paths.split()) is None


def test_output_file_with_any_name_does_not_count_but_a_save_beside_it_does():
    assert named_save("runs/12/text", outputs=["runs/12/text"]) is None
    assert named_save("runs/12/text", "runs/12/a.pt", outputs=["runs/12/text"]).path == "runs/12"


def test_save_counts_beside_those_of_earlier_jobs_of_the_series():
    assert named_save("model-9.pt", "model-12.pt", ids=SINGLE._replace(first=9)).path == "model-12.pt"


def test_first_id_stays_valid_but_a_later_one_does_not():
    code = f"{READS_ID} FLURM_FIRST_JOB_ID"
    assert named_save("runs/12/a.pt", code=code) is None
    assert named_save("runs/12/a.pt", code=code, ids=SINGLE._replace(first=9)).path == "runs/12"


def test_array_id_counts_with_its_own_variable():
    ids = JobIds(job=14, array=12, first=12)
    assert named_save("12_3/a.pt", ids=ids) is None
    assert named_save("12_3/a.pt", ids=ids, code="SLURM_ARRAY_JOB_ID") == NamedSave("12_3", "SLURM_ARRAY_JOB_ID")


def test_command_that_spells_out_the_old_name_finds_it():
    assert named_save("runs/12/a.pt", command="train --resume runs/12/a.pt") is None
    assert named_save("12/a.pt", command="train --epochs 12").path == "12"


def test_code_is_not_read_without_a_name_in_doubt():
    assert written("model.pt", "slurm-12.out").find_save_named_after_id(SINGLE, "train", pytest.fail) is None


RUN = "lightning_logs/version_12"
LOGS = f"{RUN}/hparams.yaml", f"{RUN}/metrics.csv", f"{RUN}/events.out.tfevents.1700.gpu1.77.0"
CHECKPOINT = f"{RUN}/checkpoints/epoch=3-step=40.ckpt"


@pytest.mark.parametrize("paths", [[CHECKPOINT], ["hpc_ckpt_1.ckpt", CHECKPOINT]])
def test_lightning_misses_the_checkpoints_in_its_default_directory(paths):
    assert named_save(*LOGS, *paths, code="") == NamedSave(RUN, "")


@pytest.mark.parametrize(
    ("paths", "options"),
    [
        (["checkpoints/last.ckpt"], {"code": ""}),
        (["checkpoints/last.ckpt"], {"code": READS_ID}),
        ([CHECKPOINT, "hpc_ckpt_1.ckpt"], {"code": ""}),
        ([CHECKPOINT], {"code": "glob('lightning_logs/version_*/checkpoints/*')"}),
        ([CHECKPOINT], {"code": "", "command": f"python train.py --ckpt_path '{CHECKPOINT}'"}),
    ],
)
def test_lightning_passes_if_it_finds_its_checkpoint_under_any_id(paths, options):
    assert named_save(*LOGS, *paths, **options) is None
