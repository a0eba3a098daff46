"""Reads the files of scripts/deploy/ as Kubernetes and Prometheus do, and prints the parts that the tests compare with moim.

A manifest that its schema refuses, or an expression that is no PromQL, ends it with an exception.
"""
import json
import sys
from pathlib import Path

import kubernetes_validate
import promql_parser
import yaml


def expressions(folder):
    """Yields every expression of the alerts and of the dashboard, which has variables for ranges."""
    for group in yaml.safe_load((folder / "moim-alerts.yml").read_text())["groups"]:
        for rule in group["rules"]:
            yield rule["expr"]
    for panel in json.loads((folder / "grafana.json").read_text())["panels"]:
        for target in panel["targets"]:
            yield target["expr"].replace("$__rate_interval", "1m")


def selectors(expression):
    """Returns the metrics that an expression names, each with the values that it wants of labels."""
    found = []

    def visit(node):
        if isinstance(node, promql_parser.VectorSelector):
            labels = {matcher.name: matcher.value.split("|") for matcher in node.matchers.matchers}
            found.append({"name": node.name, "labels": labels})
        return True

    promql_parser.walk(promql_parser.parse(expression), visit)
    return found


folder = Path(sys.argv[1])
manifests = [each for file in sorted(folder.glob("*kubernetes.yaml")) for each in yaml.safe_load_all(file.read_text())]
for manifest in manifests:
    kubernetes_validate.validate(manifest, kubernetes_validate.latest_version(), strict=True)
metrics = [metric for expression in expressions(folder) for metric in selectors(expression)]
json.dump({"manifests": manifests, "metrics": metrics}, sys.stdout)
