//! Detects and pauses the GitOps controller that would revert a rescue's changes to the
//! StatefulSet.

use convene_cluster::kubectl::quoted;
use convene_cluster::model::View;

/// The annotation that, when set to `disabled`, stops Flux from reconciling an object.
const FLUX_RECONCILE: &str = "kustomize.toolkit.fluxcd.io/reconcile";

pub enum GitOpsController<'a> {
    ArgoCd { application: &'a str },
    FluxKustomization,
    FluxHelmRelease { namespace: &'a str, name: &'a str },
}

impl<'a> GitOpsController<'a> {
    pub fn of(view: &'a View) -> Option<Self> {
        let label = |name| view.objects.label_or_annotation(name);
        let tracking_application =
            label("argocd.argoproj.io/tracking-id").and_then(|id| id.split(':').next());
        if let Some(application) = tracking_application.or(label("argocd.argoproj.io/instance")) {
            return Some(Self::ArgoCd { application });
        }
        if let Some(name) = label("helm.toolkit.fluxcd.io/name") {
            let namespace =
                label("helm.toolkit.fluxcd.io/namespace").unwrap_or(&view.kubectl.namespace);
            return Some(Self::FluxHelmRelease { namespace, name });
        }
        label("kustomize.toolkit.fluxcd.io/name").map(|_| Self::FluxKustomization)
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::ArgoCd { .. } => "Argo CD",
            Self::FluxKustomization | Self::FluxHelmRelease { .. } => "Flux",
        }
    }

    /// Returns the `kubectl` arguments that pause the controller. If the operator has to pause it
    /// manually, returns the instructions as an `Err`.
    pub fn pause_arguments(&self, view: &View) -> Result<Vec<String>, String> {
        match *self {
            Self::ArgoCd { application } => Err(format!(
                "Argo CD may revert this. Note its sync policy, and pause it: argocd app set \
                 {} --sync-policy=none",
                quoted(application)
            )),
            Self::FluxKustomization => Ok(view.kubectl.arguments(&[
                "annotate",
                &view.stateful_set_ref(),
                &format!("{FLUX_RECONCILE}=disabled"),
                "--overwrite",
            ])),
            // `arguments` already adds Consul's namespace. The HelmRelease's namespace overrides
            // it, because kubectl uses the last `--namespace` flag.
            Self::FluxHelmRelease { namespace, name } => Ok(view.kubectl.arguments(&[
                "patch",
                &format!("helmreleases.helm.toolkit.fluxcd.io/{name}"),
                &format!("--namespace={namespace}"),
                "--type=merge",
                "-p",
                r#"{"spec":{"suspend":true}}"#,
            ])),
        }
    }

    /// Returns the command that resumes the controller.
    pub fn resume_command(&self, view: &View) -> String {
        match self {
            Self::ArgoCd { application } => format!(
                "# add --auto-prune and --self-heal if the sync policy had those options\n   \
                 argocd app set {} --sync-policy=automated",
                quoted(application)
            ),
            Self::FluxKustomization => view.kubectl.command_line(&[
                "annotate",
                &view.stateful_set_ref(),
                &format!("{FLUX_RECONCILE}-"),
            ]),
            Self::FluxHelmRelease { namespace, name } => {
                format!(
                    "flux resume helmrelease {} --namespace={}",
                    quoted(name),
                    quoted(namespace)
                )
            }
        }
    }
}
