//! Names a cell whose id is unique only within its base station or location area.

/// The name `NODE-CELL`, if the node is a number and the cell's id is too short to be a whole cell identity.
pub(crate) fn qualified(node: &str, cell: &str) -> Option<String> {
    // pandas writes `2.0` in a column that has gaps.
    let [node, cell] = [node, cell].map(|id| id.strip_suffix(".0").unwrap_or(id));
    let is_node = node.parse::<u64>().is_ok_and(|node| node > 0);
    (is_node && cell.parse::<u16>().is_ok()).then(|| format!("{node}-{cell}"))
}

/// The short id in a cell's name of the form `NODE-CELL`, such as `1` in `500-1`. None for any other transmitter.
#[must_use]
pub fn short_cell_id(transmitter: &str) -> Option<&str> {
    transmitter.split_once('-').filter(|(node, cell)| qualified(node, cell).is_some()).map(|(_, cell)| cell)
}
