// HDF5 files behind owned handles: typed reads and writes by name, with errors that say file, dataset and
// cure instead of HDF5's error stack. One lock guards the HDF5 library in the whole process, so every call is
// thread-safe; what is fast goes around the library (row_reader.h).
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/device/flat_span.h"
#include "core/dtype.h"
#include "core/shape.h"
#include "data/io/globs.h"

namespace lockstep::data {

/// An HDF5 identifier that closes itself.
class Hdf5Handle {
 public:
  using Close = int (*)(std::int64_t);
  Hdf5Handle() = default;
  Hdf5Handle(std::int64_t id, Close close) : id_(id), close_(close) {}
  Hdf5Handle(Hdf5Handle&& other) noexcept;
  Hdf5Handle& operator=(Hdf5Handle&& other) noexcept;
  ~Hdf5Handle();
  /// Closes before its time; negative when the library fails, as it does when the last bytes cannot be
  /// written.
  int finish();
  [[nodiscard]] std::int64_t id() const noexcept { return id_; }
  [[nodiscard]] bool valid() const noexcept { return id_ >= 0; }

 private:
  std::int64_t id_ = -1;
  Close close_ = nullptr;
};

enum class Hdf5Layout : std::uint8_t { contiguous, chunked, compact, other };

struct Hdf5Filter {
  int id = 0;        ///< 1 deflate, 2 shuffle, 3 fletcher32, ...
  std::string name;  ///< "deflate 4"
};

/// How a dataset is stored.
struct Hdf5Storage {
  Shape shape;                 ///< of the whole dataset; a scalar has rank 0
  std::string type;            ///< "f32", "f32 big-endian", "i8", "string", "compound", ...
  std::optional<Dtype> dtype;  ///< what reads give; none when the elements are not numbers
  bool exact = false;          ///< the file's bytes are the elements of `dtype`, no conversion needed
  Hdf5Layout layout = Hdf5Layout::other;
  std::int64_t offset = -1;  ///< of a contiguous dataset in this file; -1 when it has none
  Shape chunk;               ///< of a chunked one
  std::vector<Hdf5Filter> filters;
  bool whole_edge_chunks = true;  ///< partial chunks at the edge are filtered like the others
  std::int64_t stored_bytes = 0;
  bool no_fill = false;       ///< never filled before it is written, as our own writer asks
  bool preallocated = false;  ///< storage is allocated all at once, as with parallel HDF5
};

/// Elements without stored data, which HDF5 reads as the fill value.
struct Hdf5Gap {
  std::string where;  ///< the dataset, or the source of a virtual one
  std::int64_t first_row = 0, last_row = 0;
  bool solid = false;     ///< these rows have no data at all
  bool unmapped = false;  ///< a region of a virtual dataset without a source
  double fill = 0;
  [[nodiscard]] std::string text() const;
};

/// A hyperslab of a dataset.
struct Hdf5Box {
  std::vector<std::int64_t> corner, extents;
};

/// The numbers of an attribute.
struct Hdf5Numbers {
  std::vector<double> values;
  bool real = false;      ///< stored as floats
  std::size_t bytes = 0;  ///< of each
};

/// An open dataset. Keeps its file open. Thread-safe. storage() tells how it was when it was opened.
class Hdf5Array {
 public:
  struct State;
  explicit Hdf5Array(std::shared_ptr<const State> state);

  [[nodiscard]] const Hdf5Storage& storage() const noexcept;
  /// "train.h5:/train/image": how to name it in an error.
  [[nodiscard]] std::string where() const;
  /// Rows [first, first + count) along the first axis (a scalar has one row), converted to into.dtype.
  void read_rows(std::int64_t first, std::int64_t count, FlatSpan into) const;
  /// The whole dataset.
  void read(FlatSpan into) const;
  /// A box within the dataset, as a dense array of storage().dtype.
  void read_box(const Hdf5Box& box, std::byte* into) const;
  /// Rows of a dataset of strings (a scalar has one), or of a NetCDF character array [rows, length]. Throws
  /// Fault::data when it holds anything else.
  [[nodiscard]] std::vector<std::string> read_texts(std::int64_t first, std::int64_t count) const;
  /// The names of the members of a compound type; empty for other types.
  [[nodiscard]] std::vector<std::string> members() const;
  /// One member as a dataset of its own, for reading rows. The axes of an array member follow those of the
  /// dataset. Throws Fault::data, listing the members, if there is none of that name.
  [[nodiscard]] Hdf5Array member(const std::string& name) const;
  /// The names of an enumeration's values; empty for other types.
  [[nodiscard]] std::map<std::int64_t, std::string> enumeration() const;
  /// The stored bytes of the chunk that starts at `start`, and the mask of the filters that were skipped;
  /// empty when the chunk was never written.
  [[nodiscard]] std::vector<std::byte> read_raw_chunk(const std::vector<std::int64_t>& start,
                                                      std::uint32_t& skipped_filters) const;
  /// What elements hold that nobody wrote, when the file's maker chose it.
  [[nodiscard]] std::optional<double> chosen_fill() const;
  [[nodiscard]] bool has_unwritten_chunks() const;
  /// Searches the metadata for elements without data. Throws Fault::data naming a missing filter, or a
  /// missing or too short source of a virtual or externally stored dataset.
  [[nodiscard]] std::optional<Hdf5Gap> find_gap() const;
  /// Overwrites rows from `first` on, growing the dataset when it was made to grow.
  void write_rows(std::int64_t first, std::int64_t count, FlatSpan from);

 private:
  class GapSearch;
  std::shared_ptr<const State> state_;
};

/// A group that walk() met.
struct Hdf5Group {
  std::string path;     ///< "/train"; the top is "/"
  int depth = 0;        ///< 0: the top
  std::string same_as;  ///< where it was met first, when several links lead to it; its children are there
};

/// How make_dataset() stores: `chunk_rows` 0 is contiguous (then nothing is compressed and it cannot grow).
struct Hdf5Creation {
  std::int64_t chunk_rows = 0;
  int deflate = 0;  ///< 0 none ... 9 smallest; always with shuffle
};

/// An open file. Cheap to copy: copies share it. Object names are paths: "/train/image".
class Hdf5File {
 public:
  struct State;

  /// For reading. Throws Fault::data naming the file: missing, unreadable, not HDF5, truncated.
  static Hdf5File open(const std::string& path);
  /// Makes or empties the file. Throws Fault::data naming the file and the system's reason.
  static Hdf5File create(const std::string& path);
  /// For reading and writing what is there. Throws like open().
  static Hdf5File edit(const std::string& path);

  [[nodiscard]] const std::string& path() const noexcept;
  [[nodiscard]] bool has_group(const std::string& name) const;
  [[nodiscard]] bool has_dataset(const std::string& name) const;
  /// Equal for all names and links that lead to one object, also from other files.
  [[nodiscard]] std::string identity(const std::string& name) const;
  /// All groups, each before its children, and the content of each once, whatever links lead to it; 32 deep.
  [[nodiscard]] std::vector<Hdf5Group> walk() const;
  /// Names (not paths) of the children of a group, sorted. Broken links and other objects that cannot be
  /// opened count as datasets, so that dataset() reports the reason.
  [[nodiscard]] std::vector<std::string> groups(const std::string& parent = "/") const;
  [[nodiscard]] std::vector<std::string> datasets(const std::string& parent = "/") const;
  /// Both kinds, without opening any.
  [[nodiscard]] std::vector<std::string> links(const std::string& parent) const;
  /// "/events/energy" may be a member of the compound dataset "/events".
  /// Throws Fault::data when there is none of that name, or when it states a size that its file cannot hold.
  [[nodiscard]] Hdf5Array dataset(const std::string& name) const;
  /// For each axis of a dataset the path of its dimension scale, "/time"; empty where it has none. Empty for
  /// datasets without any.
  [[nodiscard]] std::vector<std::string> scales(const std::string& object) const;
  [[nodiscard]] std::vector<std::string> attributes(const std::string& object = "/") const;
  /// As text: several strings one a line, several numbers separated by ", ". Throws Fault::data naming it
  /// when it is there and cannot be read, or is neither text nor numbers.
  [[nodiscard]] std::optional<std::string> attribute(const std::string& object, const std::string& key) const;
  /// The same as numbers, also where text spells them. Throws Fault::data for any other text.
  [[nodiscard]] std::optional<Hdf5Numbers> numbers(const std::string& object, const std::string& key) const;
  /// The same for people to read: "(compound)" or "(unreadable: why)" instead of an error.
  [[nodiscard]] std::string attribute_shown(const std::string& object, const std::string& key) const;

  void make_group(const std::string& name);
  Hdf5Array make_dataset(const std::string& name, Dtype dtype, const Shape& shape,
                         const Hdf5Creation& how = {});
  /// A dataset of strings, one a row. Throws Fault::data when the disk refuses.
  void write_texts(const std::string& name, const std::vector<std::string>& texts);
  /// The same in blocks, in order: the block that starts at row 0 creates the dataset with `rows` rows.
  void write_texts(const std::string& name, const std::vector<std::string>& texts, std::int64_t first,
                   std::int64_t rows);
  void set_attribute(const std::string& object, const std::string& key, const std::string& text);
  void set_attribute(const std::string& object, const std::string& key, std::span<const double> numbers);
  void set_attribute(const std::string& object, const std::string& key, std::int64_t number);
  /// One element of any type.
  void set_attribute(const std::string& object, const std::string& key, Dtype dtype, const void* element);
  /// Writes everything out. Throws Fault::data when the disk refuses.
  void flush();
  /// Flushes, closes, and returns when the disk has it all: full disks and quotas show no earlier. Arrays of
  /// the file must be gone, and nothing of it may be used afterwards. Throws Fault::data naming the file.
  void close();

 private:
  enum class Access : std::uint8_t { read, edit };
  static Hdf5File open_as(const std::string& path, Access access);
  explicit Hdf5File(std::shared_ptr<State> state) : state_(std::move(state)) {}
  std::shared_ptr<State> state_;
};

/// How many files stay open for reading. Further ones are closed, and reopened by name when needed.
[[nodiscard]] std::size_t max_open_hdf5_files();

/// Closes the files that are open for reading until they are needed again. That frees HDF5's cache, which
/// keeps several kilobytes for each group that has been opened.
void release_hdf5_files();

/// "1.10.8": the HDF5 library that the program runs with.
[[nodiscard]] std::string hdf5_version();

}  // namespace lockstep::data
