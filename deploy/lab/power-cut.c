// power-cut MOUNT DEVICE IMAGE: shuts down the ext4 at MOUNT without a flush of its journal or of its data, so that it keeps only what has
// reached its disk. Every later access fails until it is mounted again.
//
// The ioctl would ruin whatever else uses that file system. So it goes only to the root of an ext4 on a loop device whose backing
// file is IMAGE, and through the same descriptor that was checked.
#include <fcntl.h>
#include <linux/loop.h>
#include <linux/magic.h>
#include <linux/major.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>

#define EXT4_IOC_SHUTDOWN _IOR('X', 125, uint32_t)
#define EXT4_GOING_FLAGS_NOLOGFLUSH 2
#define EXT4_ROOT_INO 2

static void require(int holds, const char *otherwise) {
  if (holds) return;
  fprintf(stderr, "power-cut: %s\n", otherwise);
  exit(1);
}

int main(int count, char **arguments) {
  require(count == 4, "usage: power-cut MOUNT DEVICE IMAGE");
  struct stat mounted, device, image, root;
  struct statfs system;
  struct loop_info64 backing;

  int mount = open(arguments[1], O_RDONLY | O_DIRECTORY | O_NOFOLLOW);
  require(mount >= 0 && !fstat(mount, &mounted) && !fstatfs(mount, &system), "cannot open the mount point");
  require(system.f_type == EXT4_SUPER_MAGIC && mounted.st_ino == EXT4_ROOT_INO, "that is not the root of an ext4");
  require(major(mounted.st_dev) == LOOP_MAJOR, "the file system is not on a loop device");
  require(!stat("/", &root) && root.st_dev != mounted.st_dev, "that is the machine's root file system");

  int loop = open(arguments[2], O_RDONLY);
  require(loop >= 0 && !fstat(loop, &device) && S_ISBLK(device.st_mode), "cannot open the loop device");
  require(device.st_rdev == mounted.st_dev, "the file system is on another device");
  require(!ioctl(loop, LOOP_GET_STATUS64, &backing), "the loop device has no backing file");
  require(!lstat(arguments[3], &image) && S_ISREG(image.st_mode), "the image is no regular file");
  require(backing.lo_device == image.st_dev && backing.lo_inode == image.st_ino, "the loop device has another backing file");

  uint32_t flags = EXT4_GOING_FLAGS_NOLOGFLUSH;
  require(!ioctl(mount, EXT4_IOC_SHUTDOWN, &flags), "the kernel refuses the shutdown");
  return 0;
}
