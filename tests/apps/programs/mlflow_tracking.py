"""Runs MLflow's migrations, logs three runs and searches them."""

import os

from mlflow import MlflowClient

client = MlflowClient(os.environ["URL"].replace("postgresql:", "postgresql+psycopg:"))
experiment = client.create_experiment("test")
for rate in range(3):
    run = client.create_run(experiment).info.run_id
    client.log_param(run, "rate", rate)
    for step in range(3):
        client.log_metric(run, "loss", rate + 1 / (step + 1), step=step)
    client.set_terminated(run)
runs = client.search_runs([experiment], "metrics.loss > 1", order_by=["metrics.loss DESC"])
assert [run.data.params["rate"] for run in runs] == ["2", "1"]
client.create_registered_model("model")
assert [model.name for model in client.search_registered_models()] == ["model"]
