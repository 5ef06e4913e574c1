//! The reference of the mesh's parameters, from the table of their definitions.

use godwit_protocol::parameters::{DEFINITIONS, MAX_PARAMETERS};

use super::Page;

pub fn page() -> Page {
    let mut page = Page::new("Mesh parameters", "protocol/src/parameters.rs");
    page.block(
        "A parameter holds for the whole mesh, and a [setting](settings.md) for one site. Parameters are kept in the ledger,\n\
         and the validators [approve each change](../compatibility.md#mesh-parameters).",
    );
    page.code("sh", "godwit mesh show\ngodwit mesh set policy=eco\ngodwit mesh unset policy    # restores the default");
    let rows = DEFINITIONS.iter().map(|parameter| {
        let (key, default) = (parameter.key, parameter.default_text());
        [format!("`{key}`"), format!("`{default}`"), parameter.range_text(), parameter.help.to_owned()]
    });
    page.table(["Parameter", "Default", "Values", "Description"], rows);
    page.block(&format!(
        "At most {MAX_PARAMETERS} parameters can be set. `godwit mesh set --force` accepts a key that this release does not know,\n\
         which the ledger stores unchanged. [Placement](../placement.md) explains the policies and their weights."
    ));
    page
}
