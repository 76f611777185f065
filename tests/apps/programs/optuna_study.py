"""Runs an Optuna study in four threads, whose trials are stored in the database."""

import os

import optuna

url = os.environ["URL"].replace(":", "+psycopg:", 1)
storage = optuna.storages.RDBStorage(url, heartbeat_interval=60)
storage.upgrade()


def objective(trial):
    x = trial.suggest_float("x", -10, 10)
    trial.report(abs(x), 1)
    trial.set_user_attr("shape", trial.suggest_categorical("shape", ["round", "flat"]))
    return (x - 2) ** 2


optuna.create_study(study_name="parabola", storage=storage).optimize(objective, 20, n_jobs=4)
study = optuna.load_study(study_name="parabola", storage=url)
assert sorted(trial.number for trial in study.trials) == list(range(20))
assert study.best_value == min(trial.value for trial in study.trials)
