use godwit_protocol::{ContainerId, attributes::Attributes};
impl super::Protector {
    pub(super) async fn needs_of(&self, _: ContainerId) -> Attributes {
        Attributes::default()
    }
    pub(super) async fn vet(&self, _: ContainerId, _: &Attributes) -> Result<(), String> {
        Ok(())
    }
    pub(super) async fn make_ready(
        &self,
        _: ContainerId,
        _: &crate::runtime::migration::saved::Unpacked,
    ) -> Result<(), String> {
        Ok(())
    }
}
