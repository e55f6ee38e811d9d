#include "data/hdf5/hdf5_file.h"

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <filesystem>

#include <fcntl.h>
#include <unistd.h>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/input_file.h"
#include "core/system/output.h"
#include "data/hdf5/hdf5_types.h"
#include "data/hdf5/numpy_hdf5.h"
#include "data/io/other_formats.h"

namespace lockstep::data {
namespace {

Error cannot(const std::string& verb, const std::string& path, const std::string& object) {
  const std::string part = object == "/" ? "" : fmt::format("'{}' in ", object);
  return {Fault::data, fmt::format("cannot {} {}'{}': {}", verb, part, path, hdf5_reason()),
          "check the free space on the disk and that the file is not corrupt"};
}

/// What the system itself thinks of reading the file tells more than HDF5's answer.
constexpr InputKind kHdf5Input{
    .what = "the HDF5 file",
    .hint = "check the path; `lockstep data import` and `lockstep data generate` create data files"};

template <class Info>
herr_t collect_name(hid_t, const char* name, const Info*, void* into) {
  static_cast<std::vector<std::string>*>(into)->emplace_back(name);
  return 0;
}

std::string child_path(const std::string& parent, const std::string& name) {
  return parent.ends_with('/') ? parent + name : parent + '/' + name;
}

/// Every prefix of the path must be a link, or H5Oexists complains; H5Oopen tells it in one go.
H5I_type_t object_kind_of(hid_t file, const std::string& name) {
  const auto object = owned(H5Oopen(file, name.c_str(), H5P_DEFAULT), H5Oclose);
  return object.valid() ? H5Iget_type(object.id()) : H5I_BADID;
}

std::vector<std::string> link_names(const Hdf5File::State& file, const std::string& parent) {
  std::vector<std::string> names;
  hsize_t start = 0;
  if (object_kind_of(file.id(), parent) != H5I_GROUP) return names;
  if (H5Literate_by_name(file.id(), parent.c_str(), H5_INDEX_NAME, H5_ITER_INC, &start,
                         collect_name<H5L_info_t>, &names, H5P_DEFAULT) < 0)
    throw cannot("list", file.path, parent);
  return names;
}

std::vector<std::string> children(const Hdf5File::State& file, const std::string& parent, H5I_type_t kind) {
  std::vector<std::string> names = link_names(file, parent);
  std::erase_if(names, [&](const std::string& name) {
    const H5I_type_t found = object_kind_of(file.id(), child_path(parent, name));
    return (found == H5I_BADID ? H5I_DATASET : found) != kind;
  });
  return names;
}

/// Throws if HDF5's reason for not opening something is a format version that it does not know.
void reject_newer_format(const std::string& object, const std::string& reason) {
  if (reason.find("version") == std::string::npos) return;
  throw Error(Fault::data,
              fmt::format("{} has a newer format than HDF5 {}.{}.{} can read, or is corrupt: {}", object,
                          H5_VERS_MAJOR, H5_VERS_MINOR, H5_VERS_RELEASE, reason),
              "write the file without libver='latest', or build Lockstep with a newer HDF5");
}

/// What a soft or external link points to; empty for other names.
std::string link_target(hid_t file, const std::string& name) {
  H5L_info_t link{};
  if (H5Lget_info(file, name.c_str(), &link, H5P_DEFAULT) < 0 || link.type == H5L_TYPE_HARD) return {};
  std::vector<char> value(link.u.val_size + 1);
  H5Lget_val(file, name.c_str(), value.data(), link.u.val_size, H5P_DEFAULT);
  if (link.type == H5L_TYPE_SOFT) return value.data();
  const char *other = "", *object = "";
  H5Lunpack_elink_val(value.data(), link.u.val_size, nullptr, &other, &object);
  return fmt::format("{}:{}", other, object);
}

[[noreturn]] void reject_dataset(const Hdf5File::State& file, const std::string& name) {
  const std::string reason = hdf5_reason(), target = link_target(file.id(), name);
  const std::string what = fmt::format("'{}' has no readable dataset '{}'", file.path, name);
  if (!target.empty())
    throw Error(Fault::data,
                fmt::format("{}: it links to '{}', which cannot be opened ({})", what, target, reason),
                "restore the target of the link, or remove the link");
  if (H5Lexists(file.id(), name.c_str(), H5P_DEFAULT) > 0)
    reject_newer_format(fmt::format("'{}:{}'", file.path, name), reason);
  throw Error(Fault::data, what + ": " + reason, "run `lockstep data info` to list the contents of the file");
}

Hdf5Handle creation_properties(const Shape& shape, const Hdf5Creation& how) {
  auto properties = owned(H5Pcreate(H5P_DATASET_CREATE), H5Pclose);
  H5Pset_fill_time(properties.id(), H5D_FILL_TIME_NEVER);
  H5Pset_obj_track_times(properties.id(), false);  // equal data makes equal files
  if (how.chunk_rows <= 0) return properties;
  std::vector<hsize_t> chunk(shape.extents().begin(), shape.extents().end());
  chunk.at(0) = static_cast<hsize_t>(how.chunk_rows);
  H5Pset_chunk(properties.id(), shape.rank(), chunk.data());
  if (how.deflate > 0) {
    H5Pset_shuffle(properties.id());
    H5Pset_deflate(properties.id(), static_cast<unsigned>(how.deflate));
  }
  return properties;
}

Hdf5Handle extents_space(const Shape& shape, bool growable) {
  if (shape.rank() == 0) return owned(H5Screate(H5S_SCALAR), H5Sclose);
  const std::vector<hsize_t> now(shape.extents().begin(), shape.extents().end());
  std::vector<hsize_t> most = now;
  if (growable) most[0] = H5S_UNLIMITED;
  return owned(H5Screate_simple(shape.rank(), now.data(), most.data()), H5Sclose);
}

Hdf5Array opened(const std::shared_ptr<const Hdf5File::State>& file, const std::string& name,
                 Hdf5Handle dataset) {
  auto storage = describe_storage(dataset.id(), file->path);
  return Hdf5Array(std::make_shared<Hdf5Array::State>(file, name, std::move(dataset), std::move(storage)));
}

/// Nothing when there is none of that name. The open object keeps the file behind an external link open: text
/// lies elsewhere in it than the attribute.
std::optional<AttributeText> read_attribute(hid_t file, const std::string& object, const std::string& key) {
  // Most attributes are absent, and opening a dataset costs more than this test.
  if (H5Aexists_by_name(file, object.c_str(), key.c_str(), H5P_DEFAULT) <= 0) return {};
  const auto holder = owned(H5Oopen(file, object.c_str(), H5P_DEFAULT), H5Oclose);
  if (!holder.valid()) return {};
  const auto attribute = owned(H5Aopen(holder.id(), key.c_str(), H5P_DEFAULT), H5Aclose);
  return attribute.valid() ? attribute_text(attribute.id()) : unreadable_attribute();
}

/// Replaces the attribute `key` of an object by `count` values of one type.
void put_attribute(const Hdf5File::State& file, const std::string& object, const std::string& key, hid_t type,
                   std::optional<hsize_t> count, const void* values) {
  const Hdf5Guard guard;
  const hid_t id = file.id();
  if (H5Aexists_by_name(id, object.c_str(), key.c_str(), H5P_DEFAULT) > 0) {
    H5Adelete_by_name(id, object.c_str(), key.c_str(), H5P_DEFAULT);
  }
  const auto space =
      count ? owned(H5Screate_simple(1, &*count, nullptr), H5Sclose) : owned(H5Screate(H5S_SCALAR), H5Sclose);
  const auto attribute = owned(H5Acreate_by_name(id, object.c_str(), key.c_str(), type, space.id(),
                                                 H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT),
                               H5Aclose);
  if (!attribute.valid() || H5Awrite(attribute.id(), type, values) < 0) {
    throw cannot("write attribute", file.path, child_path(object, key));
  }
}

}  // namespace

Hdf5Handle::Hdf5Handle(Hdf5Handle&& other) noexcept
    : id_(std::exchange(other.id_, -1)), close_(other.close_) {}

Hdf5Handle& Hdf5Handle::operator=(Hdf5Handle&& other) noexcept {
  std::swap(id_, other.id_);
  std::swap(close_, other.close_);
  return *this;
}

Hdf5Handle::~Hdf5Handle() { finish(); }

int Hdf5Handle::finish() {
  if (id_ < 0 || close_ == nullptr) return 0;
  const Hdf5Guard guard;
  return close_(std::exchange(id_, -1));
}

Hdf5File Hdf5File::open(const std::string& path) { return open_as(path, Access::read); }

Hdf5File Hdf5File::edit(const std::string& path) { return open_as(path, Access::edit); }

Hdf5File Hdf5File::open_as(const std::string& path, Access access) {
  std::error_code unknown;
  const Hdf5Guard guard;  // before the first constant: HDF5's constants are calls that start the library
  // Each of the checks below opens the file too, which a parallel file system pays for.
  if (access == Access::read && std::filesystem::is_regular_file(path, unknown)) {
    if (Hdf5Handle handle = open_to_read(path); handle.valid())
      return Hdf5File(std::make_shared<State>(path, std::move(handle), false));
  }
  if (std::filesystem::is_directory(path, unknown)) throw not_hdf5(path);
  expect_file(path, kHdf5Input);
  if (H5Fis_hdf5(path.c_str()) <= 0) {
    if (access == Access::read && is_numpy_file(path)) return Hdf5File(open_numpy_as_hdf5(path));
    throw not_hdf5(path);
  }
  const bool edited = access == Access::edit;
  auto handle =
      edited ? owned(H5Fopen(path.c_str(), H5F_ACC_RDWR, H5P_DEFAULT), H5Fclose) : open_to_read(path);
  if (!handle.valid()) {
    reject_newer_format("'" + path + "'", hdf5_reason());
    throw Error(Fault::data, fmt::format("'{}' is a corrupt or truncated HDF5 file: {}", path, hdf5_reason()),
                "copy or create the file again and compare the file sizes");
  }
  return Hdf5File(std::make_shared<State>(path, std::move(handle), edited));
}

Hdf5File Hdf5File::create(const std::string& path) {
  const int descriptor = ::open(path.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
  if (descriptor < 0) {
    throw Error(Fault::data, fmt::format("cannot create '{}': {}", path, std::strerror(errno)),
                "choose a directory that exists and is writable");
  }
  ::close(descriptor);
  const Hdf5Guard guard;
  auto handle = owned(H5Fcreate(path.c_str(), H5F_ACC_TRUNC, H5P_DEFAULT, H5P_DEFAULT), H5Fclose);
  if (!handle.valid()) throw cannot("create", path, "/");
  return Hdf5File(std::make_shared<State>(path, std::move(handle), true));
}

const std::string& Hdf5File::path() const noexcept { return state_->path; }

bool Hdf5File::has_group(const std::string& name) const {
  const Hdf5Guard guard;
  return object_kind_of(state_->id(), name) == H5I_GROUP;
}

bool Hdf5File::has_dataset(const std::string& name) const {
  const Hdf5Guard guard;
  return object_kind_of(state_->id(), name) == H5I_DATASET;
}

std::vector<std::string> Hdf5File::groups(const std::string& parent) const {
  const Hdf5Guard guard;
  return children(*state_, parent, H5I_GROUP);
}

std::vector<std::string> Hdf5File::datasets(const std::string& parent) const {
  const Hdf5Guard guard;
  return children(*state_, parent, H5I_DATASET);
}

std::vector<std::string> Hdf5File::links(const std::string& parent) const {
  const Hdf5Guard guard;
  return link_names(*state_, parent);
}

Hdf5Array Hdf5File::dataset(const std::string& name) const {
  const Hdf5Guard guard;
  auto handle = owned(H5Dopen2(state_->id(), name.c_str(), H5P_DEFAULT), H5Dclose);
  if (!handle.valid()) {
    const std::string parent = name.substr(0, name.rfind('/'));
    if (!parent.empty() && parent != name && has_dataset(parent))
      return dataset(parent).member(name.substr(parent.size() + 1));
    handle = owned(H5Dopen2(state_->id(), name.c_str(), H5P_DEFAULT), H5Dclose);  // restores HDF5's reason
    reject_dataset(*state_, name);
  }
  const hid_t id = handle.id();
  auto array = opened(state_, name, std::move(handle));
  const std::string why = impossible_extent(id, array.storage());
  if (why.empty()) return array;
  throw Error(Fault::data,
              fmt::format("{} declares the shape {}, {}", array.where(), array.storage().shape.text(), why),
              "the file is corrupt or its data was never written: copy or create it again");
}

std::vector<std::string> Hdf5File::attributes(const std::string& object) const {
  const Hdf5Guard guard;
  std::vector<std::string> names;
  hsize_t start = 0;
  H5Aiterate_by_name(state_->id(), object.c_str(), H5_INDEX_NAME, H5_ITER_INC, &start,
                     collect_name<H5A_info_t>, &names, H5P_DEFAULT);
  return names;
}

std::optional<std::string> Hdf5File::attribute(const std::string& object, const std::string& key) const {
  const Hdf5Guard guard;
  const auto value = read_attribute(state_->id(), object, key);
  if (!value || value->trouble.empty()) return value ? std::optional(value->text) : std::nullopt;
  throw Error(Fault::data,
              fmt::format("the attribute '{}' of '{}:{}' is {}", key, path(), object, value->trouble),
              "write it again as text or numbers, or remove it");
}

std::string Hdf5File::attribute_shown(const std::string& object, const std::string& key) const {
  const Hdf5Guard guard;
  const auto value = read_attribute(state_->id(), object, key).value_or(AttributeText{});
  return value.trouble.empty() ? value.text : "(" + value.trouble + ")";
}

void Hdf5File::make_group(const std::string& name) {
  const Hdf5Guard guard;
  const auto group =
      owned(H5Gcreate2(state_->id(), name.c_str(), H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT), H5Gclose);
  if (!group.valid()) throw cannot("create group", path(), name);
}

Hdf5Array Hdf5File::make_dataset(const std::string& name, Dtype dtype, const Shape& shape,
                                 const Hdf5Creation& how) {
  const Hdf5Guard guard;
  const auto space = extents_space(shape, how.chunk_rows > 0);
  const auto properties = creation_properties(shape, how);
  auto made = owned(H5Dcreate2(state_->id(), name.c_str(), hdf5_type(dtype), space.id(), H5P_DEFAULT,
                               properties.id(), H5P_DEFAULT),
                    H5Dclose);
  if (!made.valid()) throw cannot("create dataset", path(), name);
  return opened(state_, name, std::move(made));
}

void Hdf5File::set_attribute(const std::string& object, const std::string& key, const std::string& text) {
  const Hdf5Guard guard;
  const Hdf5Handle type = variable_string_type(H5T_CSET_UTF8);
  const char* value = text.c_str();
  put_attribute(*state_, object, key, type.id(), {}, &value);
}

void Hdf5File::set_attribute(const std::string& object, const std::string& key,
                             std::span<const double> numbers) {
  const Hdf5Guard guard;
  put_attribute(*state_, object, key, H5T_NATIVE_DOUBLE, numbers.size(), numbers.data());
}

void Hdf5File::set_attribute(const std::string& object, const std::string& key, std::int64_t number) {
  const Hdf5Guard guard;
  put_attribute(*state_, object, key, H5T_NATIVE_INT64, {}, &number);
}

void Hdf5File::set_attribute(const std::string& object, const std::string& key, Dtype dtype,
                             const void* element) {
  const Hdf5Guard guard;
  put_attribute(*state_, object, key, hdf5_type(dtype), 1, element);
}

void Hdf5File::flush() {
  const Hdf5Guard guard;
  if (H5Fflush(state_->id(), H5F_SCOPE_LOCAL) < 0) throw cannot("write", path(), "/");
}

void Hdf5File::close() {
  flush();
  {
    const Hdf5Guard guard;
    if (state_->handle.finish() < 0) throw cannot("write", path(), "/");
  }
  sync_path(path(), Fault::data);
}

}  // namespace lockstep::data
