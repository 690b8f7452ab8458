//! Tests the manifests of `deploy/components/backup`.

use serde_json::Value;
use std::fs;
use std::path::Path;
use support::files::find;
use support::manifests::without_lists;

/// Returns all objects in the YAML files of `deploy/`, excluding the Helm templates.
fn objects() -> Vec<Value> {
    let mut files = Vec::new();
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
    find(&deploy, &[".yaml"], &mut files);
    files.retain(|file| !file.starts_with(deploy.join("templates")));
    let documents = files.iter().flat_map(|file| {
        let text = fs::read_to_string(file).unwrap();
        serde_saphyr::from_multiple::<Value>(&text).unwrap()
    });
    without_lists(documents.collect())
}

#[test]
fn pvcs_are_protected_from_pruning() {
    let keep = [
        (
            "annotations",
            "argocd.argoproj.io/sync-options",
            "Prune=false,Delete=false",
        ),
        (
            "annotations",
            "client.lifecycle.config.k8s.io/deletion",
            "detach",
        ),
        ("annotations", "helm.sh/resource-policy", "keep"),
        ("annotations", "kapp.k14s.io/delete-strategy", "orphan"),
        (
            "annotations",
            "kustomize.toolkit.fluxcd.io/prune",
            "disabled",
        ),
        ("labels", "convene.dev/keep", "true"),
    ];
    let mut claims = objects();
    claims.retain(|object| object["kind"] == "PersistentVolumeClaim");
    assert!(!claims.is_empty());
    for claim in claims {
        for (field, key, value) in keep {
            assert_eq!(claim["metadata"][field][key], value, "{claim:#}");
        }
    }
}

/// With `concurrencyPolicy: Forbid`, a Job whose Pod stays Pending would end the schedule.
#[test]
fn scheduled_job_has_a_deadline_besides_its_pods() {
    let is_backup =
        |it: &Value| it["kind"] == "CronJob" && it["metadata"]["name"] == "consul-backup";
    let mut cron_jobs = objects().into_iter().filter(is_backup);
    let cron_job = cron_jobs
        .find(|it| it["spec"]["schedule"].is_string())
        .unwrap();
    let job = &cron_job["spec"]["jobTemplate"]["spec"];
    let deadline = |spec: &Value| spec["activeDeadlineSeconds"].as_u64().unwrap();
    assert!((deadline(&job["template"]["spec"])..3600).contains(&deadline(job)));
}

#[test]
fn jobs_disable_sidecar_injection_and_the_test_step_gets_the_license() {
    let mut jobs = objects();
    jobs.retain(|object| object["kind"] == "CronJob" && !object["spec"]["jobTemplate"].is_null());
    assert!(jobs.len() >= 3);
    for job in jobs {
        let pod = &job["spec"]["jobTemplate"]["spec"]["template"];
        for (annotation, value) in [
            ("consul.hashicorp.com/connect-inject", "false"),
            ("linkerd.io/inject", "disabled"),
            ("sidecar.istio.io/inject", "false"),
        ] {
            assert_eq!(pod["metadata"]["annotations"][annotation], value, "{job:#}");
        }
        let steps = pod["spec"]["initContainers"].as_array().unwrap();
        let test = steps.iter().find(|step| step["name"] == "test").unwrap();
        assert_eq!(test["env"][0]["name"], "CONSUL_LICENSE");
        assert_eq!(
            test["env"][0]["valueFrom"]["secretKeyRef"]["optional"],
            true
        );
    }
}
