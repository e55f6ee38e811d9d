// Which HDF5 files are open. Data sets of thousands of files would else need gigabytes, and more descriptors
// than systems allow.
#include <algorithm>
#include <cstdlib>
#include <list>
#include <utility>

#include <sys/resource.h>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/hdf5_filters.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {
namespace {

/// Together they take 300 MB. Opening one again takes longer than reading a chunk of it.
constexpr std::size_t kMostOpen = 512;

/// Files that are read, the most recently used first. The library's lock guards it.
std::list<const Hdf5File::State*>& open_files() {
  static std::list<const Hdf5File::State*> files;
  return files;
}

/// Shared file systems often refuse locks. Access properties are not enough to turn them off: HDF5 1.10 still
/// locks the sources of virtual datasets, and reads a source that it cannot lock as fill values. It reads
/// this variable once, so it is set before anything else runs.
[[gnu::constructor(101)]] void disable_hdf5_locking() { ::setenv("HDF5_USE_FILE_LOCKING", "FALSE", 1); }

}  // namespace

/// An eighth of what the process may have leaves room for others.
std::size_t max_open_hdf5_files() {
  rlimit allowed{};
  ::getrlimit(RLIMIT_NOFILE, &allowed);
  return std::clamp<std::size_t>(allowed.rlim_cur / 8, 1, kMostOpen);
}

void release_hdf5_files() {
  const Hdf5Guard guard;
  for (const Hdf5File::State* file : std::exchange(open_files(), {})) file->put_away();
}

Hdf5Handle open_to_read(const std::string& path) {
  register_filters();
  return owned(H5Fopen(path.c_str(), H5F_ACC_RDONLY, H5P_DEFAULT), H5Fclose);
}

Hdf5File::State::State(std::string file_path, Hdf5Handle open, bool lasting)
    : path(std::move(file_path)), handle(std::move(open)), identity_(lasting ? "" : file_identity(path)) {
  if (!lasting) (void)id();
}

Hdf5File::State::~State() {
  const Hdf5Guard guard;
  open_files().remove(this);
  handle.finish();
}

void Hdf5File::State::put_away() const {
  for (const Hdf5Array::State* array : arrays) array->handle.finish();
  handle.finish();
}

hid_t Hdf5File::State::id() const {
  if (identity_.empty()) return handle.id();
  auto& files = open_files();
  if (!files.empty() && files.front() == this) return handle.id();
  files.remove(this);
  if (!handle.valid() && file_identity(path) == identity_) handle = open_to_read(path);
  if (!handle.valid())
    throw Error(Fault::data, fmt::format("'{}' was modified or removed while it was being read", path),
                "do not modify data files until the command has finished");
  files.push_front(this);
  while (files.size() > max_open_hdf5_files()) {
    files.back()->put_away();
    files.pop_back();
  }
  return handle.id();
}

Hdf5Array::State::State(std::shared_ptr<const Hdf5File::State> of, std::string dataset, Hdf5Handle open,
                        Hdf5Storage stored)
    : file(std::move(of)), name(std::move(dataset)), handle(std::move(open)), storage(std::move(stored)) {
  file->arrays.insert(this);
}

Hdf5Array::State::~State() {
  const Hdf5Guard guard;
  file->arrays.erase(this);
  handle.finish();
}

hid_t Hdf5Array::State::id() const {
  if (compound) return compound->id();
  const hid_t holder = file->id();
  if (!handle.valid()) handle = owned(H5Dopen2(holder, name.c_str(), H5P_DEFAULT), H5Dclose);
  return handle.id();
}

}  // namespace lockstep::data
