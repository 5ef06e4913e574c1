# The AppArmor profile for containers of the runc engine. It has the purpose of Docker's docker-default.
#include <tunables/global>

profile godwit-default flags=(attach_disconnected, mediate_deleted) {
  #include <abstractions/base>

  # Capabilities, seccomp and the mount namespace set the limits here.
  capability,
  file,
  network,
  umount,
  deny mount,

  # Seccomp denies these sockets too, but cannot read the arguments of a 32-bit socketcall(2).
  deny network alg,
  deny network vsock,

  # Processes of a container reach each other. Godwit, CRIU and runc reach them from outside.
  ptrace peer=godwit-default,
  signal peer=godwit-default,
  signal (receive) peer={unconfined,runc},

  # The kernel's controls are read-only, and its memory and firmware are hidden.
  deny /proc/* w,
  deny /proc/{acpi,asound,bus,driver,fs,irq,scsi,sys,tty}/** w,
  deny /proc/{kcore,sysrq-trigger} rwklx,
  deny /sys/** wklx,
  deny /sys/{devices/virtual/powercap,firmware,kernel/security}/** rwklx,
}
