"""Programs that know nothing of FLURM resume from their copy after their machine has died."""

import re

import pytest

from tests.support.faults.training import TORCH_BIN, needs_torch
from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.three_nodes import ThreeNodes
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_torch, pytest.mark.timeout(900)]
COMMON = """
import os, sys, time

def report(step):
    "Print a step. The first run goes on until it is killed, and the second ends after a few steps."
    print("step", step, flush=True)
    report.first = getattr(report, "first", step)
    if os.environ.get("SLURM_RESTART_COUNT") and step >= report.first + 10:
        sys.exit()
    time.sleep(0.1)
"""
PROGRAMS = {
    "trainer": """
        import torch, transformers as hf
        from transformers.trainer_utils import get_last_checkpoint
        from common import os, report

        class Report(hf.TrainerCallback):
            def on_step_end(self, args, state, control, **_):
                report(state.global_step)

        model = hf.GPT2LMHeadModel(hf.GPT2Config(vocab_size=64, n_positions=8, n_embd=64, n_layer=2, n_head=2))
        data = [dict.fromkeys(("input_ids", "labels"), torch.randint(64, [8])) for _ in range(64)]
        args = hf.TrainingArguments("out", max_steps=10**5, save_steps=5, save_total_limit=2, disable_tqdm=True)
        last = os.path.isdir("out") and get_last_checkpoint("out")
        hf.Trainer(model, args, train_dataset=data, callbacks=[Report()]).train(last)
    """,
    "lightning": """
        import lightning as L, torch
        from common import report

        class Model(L.LightningModule):
            def __init__(self):
                super().__init__()
                self.layer = torch.nn.Linear(512, 512)
            def training_step(self, batch):
                report(self.global_step)
                return self.layer(batch).square().mean()
            def configure_optimizers(self):
                return torch.optim.Adam(self.parameters())

        saver = L.pytorch.callbacks.ModelCheckpoint("out", save_last=True)
        trainer = L.Trainer(max_epochs=10**5, callbacks=[saver], enable_progress_bar=False)
        trainer.fit(Model(), torch.utils.data.DataLoader(torch.randn(5, 512)), ckpt_path="last")
    """,
    "optuna": """
        import optuna
        from common import report

        def objective(trial):
            report(trial.number)
            return trial.suggest_float("x", -1, 1) ** 2

        study = optuna.create_study(storage="sqlite:///study.db", study_name="study", load_if_exists=True)
        study.optimize(objective)
    """,
}


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield ThreeNodes(network)


@pytest.mark.parametrize("name", PROGRAMS)
def test_program_resumes_on_another_machine(lab, name):
    lab.power_on()
    project = lab.project(name)
    project.write("common.py", COMMON)
    project.write("train.py", PROGRAMS[name])
    job = project.submit(f"--sync --fence --retries 1 --mem 2G {TORCH_BIN}/python train.py")
    lab.wait_for(f"flurm logs {job}", "step 400\n")  # At least 40 s have passed.
    lab.power_off(project.check(f"flurm squeue -h -j {job} -o %N").strip())
    status, logs = project.run(f"flurm wait {job}").exit, project.check(f"flurm logs {job}")
    steps = [int(step) for step in re.findall(r"^step (\d+)$", logs, re.MULTILINE)]
    assert status == 0 and steps[-11:] == list(range(steps[-11], steps[-1] + 1)), logs[-3000:]
    assert steps[-11] >= 50
