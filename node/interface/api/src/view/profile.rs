//! Named profiles, their services, and requests for a service.

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::Kind;
use godwit_protocol::delay::{Curve, DelayModel};
use godwit_protocol::operator::TenantName;
use godwit_protocol::profile::{MAX_POINTS, MAX_WORKLOADS, NamedProfile, Priority, ProfileName, Service, Workload};
use godwit_protocol::{Address, Bytes, ContainerId, MilliCpu, Millis, PerMille, ProfileId, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A named profile.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProfileView {
    /// The profile's id.
    #[schema(value_type = String)]
    pub id: ProfileId,
    /// Its name, which is unique within its tenant.
    pub name: String,
    /// Its tenant; null for a profile that everyone may use.
    pub tenant: Option<String>,
    /// Whether that tenant is another operator's.
    pub foreign: bool,
    /// The highest CPU limit of a container, in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// The highest memory limit of a container.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// The most GPUs of a container.
    pub gpu: u16,
    /// `stateful` or `stateless`.
    #[schema(value_type = String)]
    pub kind: Kind,
    /// 0 to 9. Containers of a lower priority leave a full site first.
    pub priority: u8,
    /// The delay that its containers' users tolerate.
    #[schema(value_type = u64)]
    pub deadline_ms: Millis,
    /// The number of containers that sites have started for its service.
    pub containers: u32,
    /// The sites that may run its service.
    #[serde(default, skip_serializing_if = "super::ConstraintsView::is_empty")]
    pub constraints: super::ConstraintsView,
    /// Its service, if sites start containers for requests.
    pub service: Option<ServiceView>,
    /// The most that a container reserves of each GPU; the whole GPU if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_share: Option<godwit_options::DeviceShare>,
}

/// A request to add a profile.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddProfile {
    /// Lower-case letters and digits, and after the first character also `-`, `_` and `.`.
    #[schema(value_type = String)]
    pub name: ProfileName,
    /// The profile's tenant; the caller's if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub tenant: Option<TenantName>,
    /// The highest CPU limit of a container, in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// The highest memory limit of a container.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// The most GPUs of a container.
    #[serde(default)]
    pub gpu: u16,
    /// `stateful`, the default, or `stateless`.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub kind: Option<Kind>,
    /// 0 to 9; 5 by default.
    #[serde(default)]
    pub priority: Option<u8>,
    /// The delay that its containers' users tolerate, and the deadline of requests that name none.
    #[schema(value_type = u64)]
    pub deadline_ms: Millis,
    /// Makes it a service. A tenant's profile cannot have one.
    #[serde(default)]
    pub service: Option<ServiceView>,
    /// The sites that may run the service.
    #[serde(default, skip_serializing_if = "super::ConstraintsView::is_empty")]
    pub constraints: super::ConstraintsView,
    /// Replace the profile of this name, if there is one.
    #[serde(default)]
    pub replace: bool,
    /// The most that a container reserves of each GPU; the whole GPU if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub gpu_share: Option<godwit_options::DeviceShare>,
}

/// The container that sites start for a profile's requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ServiceView {
    /// The image reference. Each site resolves it itself.
    #[schema(value_type = String)]
    pub image: Text<255>,
    /// Arguments that replace the image's `CMD`.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub command: List<Text<255>, 16>,
    /// The TCP port on which it takes requests.
    pub port: u16,
    /// Whether the sites' HTTP ingress reaches it.
    #[serde(default)]
    pub publish: bool,
    /// The most containers in the mesh.
    pub max_containers: u16,
    /// A container is removed after this time without a request.
    #[schema(value_type = u64)]
    pub idle_ms: Millis,
    /// For how long a move interrupts the service.
    #[schema(value_type = u64)]
    pub move_time_ms: Millis,
    /// The kinds of requests; the first is the default.
    #[schema(value_type = Vec<WorkloadView>)]
    pub workloads: List<WorkloadView, MAX_WORKLOADS>,
}

/// One kind of request, with its delay in milliseconds as a function of the CPU limit in cores.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WorkloadView {
    /// Its name.
    #[schema(value_type = String)]
    pub name: ProfileName,
    /// The function's form.
    pub form: DelayForm,
    /// The coefficient `a`, in milliseconds.
    pub a: f64,
    /// The coefficient `b`: in milliseconds for `inverse`, and a negative rate for `exponential`.
    pub b: f64,
    /// The lowest CPU limit for which the function holds.
    #[schema(value_type = u32)]
    pub min_cpu_m: MilliCpu,
    /// The highest CPU limit for which it holds.
    #[schema(value_type = u32)]
    pub max_cpu_m: MilliCpu,
    /// The share by which a request may take longer than the function says, in thousandths.
    #[serde(default)]
    pub margin_per_mille: u16,
    /// The measurements behind the function.
    #[serde(default)]
    #[schema(value_type = Vec<DelayPoint>)]
    pub points: List<DelayPoint, MAX_POINTS>,
}

/// The form of a delay function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DelayForm {
    /// `a / cpu + b`.
    Inverse,
    /// `a * exp(b * cpu)`.
    Exponential,
}

/// One measurement of a delay.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DelayPoint {
    /// The CPU limit, in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// The delay.
    pub delay_ms: f64,
}

/// A request for a container that meets a deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Assign {
    /// The name of the service's profile.
    #[schema(value_type = String)]
    pub service: ProfileName,
    /// One of the service's workloads; the first if absent.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub workload: Option<ProfileName>,
    /// The longest acceptable delay; the profile's if absent.
    #[serde(default)]
    #[schema(value_type = Option<u64>)]
    pub deadline_ms: Option<Millis>,
    /// Consider only the site that is asked.
    #[serde(default)]
    pub here: bool,
}

/// The container that serves a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AssignmentView {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's address, which follows it.
    #[schema(value_type = String)]
    pub address: Address,
    /// The service's port.
    pub port: u16,
    /// The id of the container's site.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The name of that site.
    pub site_name: String,
    /// The rule that applied.
    pub case: AssignmentCase,
    /// Whether the container was started for this request.
    pub started: bool,
    /// The container that has moved away to make room.
    #[schema(value_type = Option<String>)]
    pub displaced: Option<ContainerId>,
    /// The container's CPU limit, in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// The predicted delay, with the round trip between the sites and earlier requests.
    #[schema(value_type = u64)]
    pub predicted_ms: Millis,
    /// The request's deadline.
    #[schema(value_type = u64)]
    pub deadline_ms: Millis,
}

/// The rule by which a request was assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AssignmentCase {
    /// An edge site meets the deadline.
    Edge,
    /// An edge site meets it, now that a more tolerant container has left.
    Displaced,
    /// Only the cloud meets it.
    Cloud,
}

impl AssignmentCase {
    /// Its name in JSON and in headers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Edge => "edge",
            Self::Displaced => "displaced",
            Self::Cloud => "cloud",
        }
    }
}

impl AddProfile {
    /// The profile as the ledger keeps it.
    ///
    /// # Errors
    /// A sentence that names the invalid field.
    pub fn profile(&self) -> Result<NamedProfile, String> {
        let service = self.service.as_ref().map(|service| {
            let workloads = service.workloads.iter().map(WorkloadView::workload).collect::<Result<Vec<_>, _>>()?;
            Ok::<_, String>(Service {
                image: service.image.clone(),
                command: service.command.clone(),
                port: service.port,
                publish: service.publish,
                max_containers: service.max_containers,
                idle: service.idle_ms,
                move_time: service.move_time_ms,
                workloads: List::first(workloads),
            })
        });
        let profile = NamedProfile {
            name: self.name.clone(),
            cpu: self.cpu_m,
            memory: self.memory_bytes,
            gpu: self.gpu,
            kind: self.kind.unwrap_or(Kind::Stateful),
            priority: self.priority.map(Priority).unwrap_or_default(),
            deadline: self.deadline_ms,
            service: service.transpose()?,
        };
        profile.check().map(|()| profile).map_err(|bad| bad.to_string())
    }
}

impl From<&Service> for ServiceView {
    fn from(service: &Service) -> Self {
        Self {
            image: service.image.clone(),
            command: service.command.clone(),
            port: service.port,
            publish: service.publish,
            max_containers: service.max_containers,
            idle_ms: service.idle,
            move_time_ms: service.move_time,
            workloads: List::first(service.workloads.iter().map(WorkloadView::from)),
        }
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // the casts saturate
impl WorkloadView {
    /// The function's value in milliseconds.
    #[must_use]
    pub fn delay_ms(&self, cpu: MilliCpu) -> f64 {
        let cores = f64::from(cpu.0) / 1e3;
        match self.form {
            DelayForm::Inverse => self.a / cores + self.b,
            DelayForm::Exponential => self.a * (self.b * cores).exp(),
        }
    }

    fn workload(&self) -> Result<Workload, String> {
        let (a_us, b) = ((self.a * 1e3).round() as u64, (self.b * 1e3).round());
        let curve = match self.form {
            DelayForm::Inverse if self.a >= 0.0 => Curve::Inverse { a_us, b_us: b as i64 },
            DelayForm::Exponential if self.a >= 0.0 && b <= 0.0 => Curve::Exponential { a_us, rate_milli: -b as u32 },
            _ => return Err(format!("the delay of the workload `{}` rises with the CPU limit", self.name)),
        };
        let (least_cpu, most_cpu, margin) = (self.min_cpu_m, self.max_cpu_m, PerMille(self.margin_per_mille));
        let points = List::first(self.points.iter().map(|point| (point.cpu_m, (point.delay_ms * 1e3).round() as u64)));
        Ok(Workload { name: self.name.clone(), model: DelayModel { curve, least_cpu, most_cpu, margin }, points })
    }
}

impl From<&Workload> for WorkloadView {
    fn from(Workload { name, model, points }: &Workload) -> Self {
        let (form, a, b) = match model.curve {
            Curve::Inverse { a_us, b_us } => (DelayForm::Inverse, a_us as f64, b_us as f64),
            Curve::Exponential { a_us, rate_milli } => (DelayForm::Exponential, a_us as f64, -f64::from(rate_milli)),
        };
        let point = |(cpu_m, micros): &(MilliCpu, u64)| DelayPoint { cpu_m: *cpu_m, delay_ms: *micros as f64 / 1e3 };
        Self {
            name: name.clone(),
            form,
            a: a / 1e3,
            b: b / 1e3,
            min_cpu_m: model.least_cpu,
            max_cpu_m: model.most_cpu,
            margin_per_mille: model.margin.0,
            points: List::first(points.iter().map(point)),
        }
    }
}
