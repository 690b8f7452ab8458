//! Explains a PVC that gets no volume, because its StorageClass does not exist.

use super::commands;
use convene_cluster::model::objects::{Objects, storage_class};
use convene_cluster::model::{Server, View};
use convene_report::Advice;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

/// The annotation that marks the default StorageClass.
const DEFAULT_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";
const CREATE_CLASS: &str =
    "create this StorageClass, because the class of a PersistentVolumeClaim cannot be changed";

/// Returns the details and the fix if a server's PVC names a missing class. The PVC keeps that
/// class after the user has corrected the StatefulSet.
pub(super) fn missing_for_claim(view: &View, server: &Server) -> Option<(String, Advice)> {
    let objects = &view.objects;
    let claim = objects.claim_without_class(&server.name)?;
    let name = claim.name_any();
    let mut templates = objects
        .stateful_set()
        .volume_claim_templates
        .iter()
        .flatten();
    let template = templates.find(|it| format!("{}-{}", it.name_any(), server.name) == name)?;
    let has_class = match storage_class(template) {
        Some(class) => !class.is_empty() && !objects.lacks_storage_class(class),
        None => has_default_class(objects),
    };
    let fix = if has_class && is_blank(claim) {
        commands::delete(
            view,
            &format!("pvc/{name} pod/{}", server.name),
            "this PVC never had a volume. Its replacement gets the class of the StatefulSet",
        )
    } else {
        CREATE_CLASS.into()
    };
    Some((describe_missing(objects, storage_class(claim)?), fix))
}

/// Whether a PVC refers to no data: it names no volume, no source and no selector.
fn is_blank(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().is_some_and(|spec| {
        spec.volume_name.is_none()
            && spec.data_source.is_none()
            && spec.data_source_ref.is_none()
            && spec.selector.is_none()
    })
}

/// Returns the details and the fix if a claim template's class is known to be missing.
pub(super) fn missing_for_template(view: &View) -> Option<(String, Advice)> {
    let objects = &view.objects;
    let classes = objects.storage_classes.get()?;
    let templates = objects
        .stateful_set()
        .volume_claim_templates
        .iter()
        .flatten();
    let missing = templates.map(storage_class).find(|class| match class {
        Some(name) => objects.lacks_storage_class(name),
        None => !has_default_class(objects),
    })?;
    if let Some(name) = missing {
        return Some((describe_missing(objects, name), CREATE_CLASS.into()));
    }
    let name = classes
        .first()
        .map_or("NAME".to_owned(), ResourceExt::name_any);
    Some((
        format!("no StorageClass is the default. {}", class_list(objects)),
        commands::annotate_storage_class(view, &name, DEFAULT_CLASS_ANNOTATION),
    ))
}

fn has_default_class(objects: &Objects) -> bool {
    let classes = objects.storage_classes.items_or_empty().iter();
    classes
        .filter_map(|class| class.annotations().get(DEFAULT_CLASS_ANNOTATION))
        .any(|value| value == "true")
}

fn describe_missing(objects: &Objects, class: &str) -> String {
    format!(
        "StorageClass {class} does not exist. {}",
        class_list(objects)
    )
}

fn class_list(objects: &Objects) -> String {
    let classes = objects.storage_classes.items_or_empty().iter();
    let names: Vec<_> = classes.map(ResourceExt::name_any).collect();
    format!("Existing StorageClasses: {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use crate::checks::fixtures::*;

    #[test]
    fn only_a_blank_pending_pvc_is_offered_for_deletion() {
        let source = json!({"kind": "VolumeSnapshot", "name": "a"});
        for (change, template_class, is_named, is_deleted) in [
            (json!({}), "fast", true, true),
            (json!({}), "also-mistyped", true, false),
            (json!({"spec": {"volumeName": "pv-0"}}), "fast", true, false),
            (json!({"spec": {"dataSource": source}}), "fast", true, false),
            (
                json!({"spec": {"dataSourceRef": source}}),
                "fast",
                true,
                false,
            ),
            (json!({"spec": {"selector": {}}}), "fast", true, false),
            (json!({"status": {"phase": "Bound"}}), "fast", false, false),
            (
                json!({"spec": {"storageClassName": "fast"}}),
                "fast",
                false,
                false,
            ),
        ] {
            let mut view = example_cluster(3);
            make_unschedulable(
                &mut view,
                "pod has unbound immediate PersistentVolumeClaims",
            );
            view.servers[1].created = TWO_MINUTES_AGO.parse().ok();
            let mut claim = json!({
                "metadata": {"name": "data-consul-server-1"},
                "spec": {"storageClassName": "mistyped"}, "status": {"phase": "Pending"},
            });
            merge(&mut claim, &change);
            let objects = &mut view.objects;
            objects.claims = Known::Is(vec![typed(claim)]);
            let class = json!({"metadata": {"name": "fast"}, "provisioner": "a"});
            objects.storage_classes = Known::Is(vec![typed(class)]);
            let change = json!({"spec": {"storageClassName": template_class}});
            view.edit_spec(|it| {
                merge(&mut it.volume_claim_templates.as_mut().unwrap()[0], &change)
            });

            let (_, finding) = findings(&view).remove(0);
            assert_eq!(
                finding.message.contains("Class mistyped"),
                is_named,
                "{change}"
            );
            assert_eq!(
                finding.fix.to_string().contains("delete pvc/"),
                is_deleted,
                "{change}"
            );
            assert_eq!(view.slow_servers().is_empty(), is_named, "{change}");
        }
    }
}
