// What the files on HDF5 share among themselves: the lock, quiet errors, and types. Includes hdf5.h: for
// data/hdf5_*.cpp only.
#pragma once

#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>

#include <hdf5.h>

#include "core/dtype.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

/// Holds the library's lock and keeps HDF5 from printing while it lives. Nests.
class Hdf5Guard {
 public:
  Hdf5Guard();
  Hdf5Guard(const Hdf5Guard&) = delete;
  Hdf5Guard& operator=(const Hdf5Guard&) = delete;
  ~Hdf5Guard();

 private:
  std::unique_lock<std::recursive_mutex> lock_;
  H5E_auto2_t print_ = nullptr;
  void* print_data_ = nullptr;
};

/// A file in use. HDF5 takes 600 KB for each that is open, and the system allows only so many: of those that
/// are only read, the least recently used are closed, and opened again when something is asked of them.
struct Hdf5File::State {
  /// `lasting`: it is written, and stays open.
  State(std::string file_path, Hdf5Handle open, bool lasting);
  State(const State&) = delete;
  State& operator=(const State&) = delete;
  ~State();
  /// Call it under a guard; holds until another file is asked for. Throws Fault::data when the file is gone
  /// or another one lies there.
  [[nodiscard]] hid_t id() const;

  std::string path;
  mutable Hdf5Handle handle;
  mutable std::set<const Hdf5Array::State*> arrays;  ///< whose datasets are closed with it

  /// Closes it and its datasets.
  void put_away() const;

 private:
  std::string identity_;  ///< empty: it stays open
};

struct Hdf5Array::State {
  State(std::shared_ptr<const Hdf5File::State> of, std::string dataset, Hdf5Handle open, Hdf5Storage stored);
  State(const State&) = delete;
  State& operator=(const State&) = delete;
  ~State();
  /// Like that of a file.
  [[nodiscard]] hid_t id() const;
  /// The stored type of the dataset's elements, or of the member's.
  [[nodiscard]] Hdf5Handle element_type() const;
  /// The memory type for reading the elements as `element`.
  [[nodiscard]] Hdf5Handle memory_type(hid_t element) const;

  std::shared_ptr<const State> compound = {};  ///< the dataset, if this is only a member of it
  std::string member = {};
  std::shared_ptr<const Hdf5File::State> file;
  std::string name;
  mutable Hdf5Handle handle;
  Hdf5Storage storage;
};

/// Opens a file for reading; invalid when HDF5 refuses it.
[[nodiscard]] Hdf5Handle open_to_read(const std::string& path);

/// Describes an open dataset of the file `path`.
[[nodiscard]] Hdf5Storage describe_storage(hid_t dataset, const std::string& path);
/// Why the stated shape is damage, or a dataset that nobody filled; empty when it is neither.
[[nodiscard]] std::string impossible_extent(hid_t dataset, const Hdf5Storage& storage);

/// The innermost message of the last HDF5 failure, which this thread made under its guard.
[[nodiscard]] std::string hdf5_reason();

/// Owns `id` with its closing function; invalid ids stay invalid.
[[nodiscard]] Hdf5Handle owned(hid_t id, herr_t (*close)(hid_t));

/// The memory type of a dtype. Lives as long as the program.
[[nodiscard]] hid_t hdf5_type(Dtype dtype);
/// The dtype that holds every value of a stored type, if its elements are numbers.
[[nodiscard]] std::optional<Dtype> dtype_of_type(hid_t type);
/// "f32", "i16 big-endian", "string", "compound", ...
[[nodiscard]] std::string type_text(hid_t type);
/// An attribute's value, or why it has none.
struct AttributeText {
  std::string text;
  std::string trouble = {};  ///< "compound", "unreadable: ..."
};
[[nodiscard]] AttributeText attribute_text(hid_t attribute);
/// By the last failure of HDF5.
[[nodiscard]] AttributeText unreadable_attribute();

/// Elements in a dataset, and dense memory of the same shape: between selections of different shapes, HDF5
/// copies element by element.
struct Hdf5Selection {
  Hdf5Handle file, memory;
};
/// Rows [first, first + count); all of a scalar.
[[nodiscard]] Hdf5Selection select_rows(hid_t dataset, std::int64_t first, std::int64_t count);

[[nodiscard]] Hdf5Handle variable_string_type(H5T_cset_t characters);
/// The `count` strings of the type `stored` that `read` puts into memory of `type` and `space`; nothing if it
/// fails. A string of fixed length may consist of several elements.
[[nodiscard]] std::optional<std::vector<std::string>> read_strings(hid_t stored, hid_t type, hid_t space,
                                                                   std::size_t count,
                                                                   const std::function<herr_t(void*)>& read);

}  // namespace lockstep::data
