// A FUSE file system that shows a directory, counts the requests that reach it, and delays each of them.
//
//   slow_fs DIRECTORY MOUNT_POINT DELAY_US COUNTERS
//
// As an NFS client does, the kernel caches names, missing names and attributes for a minute, and keeps the
// pages of files. Symbolic links are followed here, so that nothing escapes the mount. COUNTERS is a file of
// 64-bit integers, in the order of `enum Kind`.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 31
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fuse.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

enum Kind { kLookup, kOpen, kClose, kList, kRead, kWrite, kKinds };

static int root, delay_us;
static _Atomic long long* counters;

/// Returns the path relative to `root`.
static const char* request(enum Kind kind, const char* path) {
  ++counters[kind];
  usleep(delay_us);
  return path != NULL && path[1] != '\0' ? path + 1 : ".";
}

static int result(long value) { return value < 0 ? -errno : (int)value; }

static void* on_init(struct fuse_conn_info* connection, struct fuse_config* config) {
  config->entry_timeout = config->negative_timeout = config->attr_timeout = 60;
  config->kernel_cache = config->use_ino = config->hard_remove = 1;
  connection->want |= connection->capable & FUSE_CAP_PARALLEL_DIROPS;
  return NULL;
}

static int on_getattr(const char* path, struct stat* status, struct fuse_file_info* file) {
  path = request(kLookup, path);
  return result(file != NULL ? fstat((int)file->fh, status) : fstatat(root, path, status, 0));
}

static int on_create(const char* path, mode_t mode, struct fuse_file_info* file) {
  const int descriptor = result(openat(root, request(kOpen, path), file->flags & ~O_NOFOLLOW, mode));
  file->fh = descriptor;
  return descriptor < 0 ? descriptor : 0;
}

static int on_open(const char* path, struct fuse_file_info* file) { return on_create(path, 0, file); }

static int on_release(const char* path, struct fuse_file_info* file) {
  request(kClose, path);
  return result(close((int)file->fh));
}

static int on_readdir(const char* path, void* entries, fuse_fill_dir_t fill, off_t offset,
                      struct fuse_file_info* file, enum fuse_readdir_flags flags) {
  request(kList, path);
  DIR* const directory = fdopendir(dup((int)file->fh));
  if (directory == NULL) return -errno;
  rewinddir(directory);
  for (const struct dirent* entry; (entry = readdir(directory)) != NULL;) {
    struct stat status = {.st_ino = entry->d_ino, .st_mode = DTTOIF(entry->d_type)};
    if (entry->d_type == DT_LNK) fstatat((int)file->fh, entry->d_name, &status, 0);
    fill(entries, entry->d_name, &status, 0, 0);
  }
  return result(closedir(directory));
}

static int on_read(const char* path, char* into, size_t size, off_t offset, struct fuse_file_info* file) {
  request(kRead, path);
  return result(pread((int)file->fh, into, size, offset));
}

static int on_write(const char* path, const char* from, size_t size, off_t offset,
                    struct fuse_file_info* file) {
  request(kWrite, path);
  return result(pwrite((int)file->fh, from, size, offset));
}

static int on_mkdir(const char* path, mode_t mode) {
  return result(mkdirat(root, request(kWrite, path), mode));
}

static int on_unlink(const char* path) { return result(unlinkat(root, request(kWrite, path), 0)); }

static int on_rename(const char* from, const char* to, unsigned flags) {
  return result(renameat2(root, request(kWrite, from), root, to + 1, flags));
}

static int on_utimens(const char* path, const struct timespec times[2], struct fuse_file_info* file) {
  return result(utimensat(root, request(kWrite, path), times, 0));
}

int main(int count, char** words) {
  static const struct fuse_operations operations = {.init = on_init,
                                                    .getattr = on_getattr,
                                                    .open = on_open,
                                                    .create = on_create,
                                                    .release = on_release,
                                                    .opendir = on_open,
                                                    .readdir = on_readdir,
                                                    .releasedir = on_release,
                                                    .read = on_read,
                                                    .write = on_write,
                                                    .mkdir = on_mkdir,
                                                    .unlink = on_unlink,
                                                    .rename = on_rename,
                                                    .utimens = on_utimens};
  if (count != 5) return fputs("usage: slow_fs DIRECTORY MOUNT_POINT DELAY_US COUNTERS\n", stderr), 2;
  const size_t bytes = kKinds * sizeof *counters;
  const int file = open(words[4], O_RDWR | O_CREAT | O_TRUNC, 0600);
  root = open(words[1], O_RDONLY | O_DIRECTORY);
  delay_us = atoi(words[3]);
  if (file < 0 || root < 0 || ftruncate(file, (off_t)bytes) != 0) return perror("slow_fs"), 1;
  counters = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  char* options[] = {words[0], words[2], "-f", "-o", "noatime,max_threads=128,max_idle_threads=128", NULL};
  return fuse_main(5, options, &operations, NULL);
}
