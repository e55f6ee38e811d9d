#include "data/import/gathering.h"

#include <algorithm>
#include <iterator>
#include <map>
#include <set>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/image/split_folders.h"
#include "data/schema/cf/cf_conventions.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/cf/grid_alignment.h"
#include "data/schema/converted_rows.h"
#include "data/schema/files/contents_hint.h"
#include "data/schema/unwritten_data.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

constexpr const char* kSampleAxesHint =
    "add --sample-axes 0 if each match is one sample, or --sample-axes 1 if its first axis counts samples";

std::size_t wildcards_in(const std::string& source) {
  return static_cast<std::size_t>(std::ranges::count(source, '*'));
}
/// Replaces the class numbers of a piece by their positions in `all`.
void renumber_classes(const StoredTensor& piece, const std::map<std::string, std::int32_t>& all,
                      std::int64_t count, std::byte* into, const std::byte* stored) {
  for (std::size_t i = 0; i < static_cast<std::size_t>(count); ++i) {
    const auto label = element_as<std::int64_t>(stored, piece.spec.dtype, i);
    const auto name = piece.names.find(label);
    if (name == piece.names.end())
      throw Error(Fault::data, fmt::format("{} has the label {}, which has no name", piece.where, label),
                  "correct the label");
    reinterpret_cast<std::int32_t*>(into)[i] = all.at(name->second);
  }
}

void require_alike_pieces(const StoredTensor& first, const StoredTensor& piece) {
  if (piece.spec.shape != first.spec.shape || piece.samples_per_row != first.samples_per_row)
    throw Error(Fault::data,
                fmt::format("samples of {} have shape {}, but those of {} have {}", piece.where,
                            piece.spec.shape.text(), first.where, first.spec.shape.text()),
                "crop or pad the samples in a model file's dataset(): see 'Other layouts' in "
                "docs/guides/importing-data.md");
  const bool mixes_bytes = (piece.spec.dtype == Dtype::u8) != (first.spec.dtype == Dtype::u8);
  if ((mixes_bytes && !is_target_name(piece.spec.name)) || piece.names.empty() != first.names.empty())
    throw Error(Fault::data,
                fmt::format("{} is {}, but {} is {}", piece.where,
                            piece.names.empty() ? name_of(piece.spec.dtype) : "text", first.where,
                            first.names.empty() ? name_of(first.spec.dtype) : "text"),
                "store both in the same type, because their values do not mean the same");
}

void require_same_class_names(const StoredTensor& first, const StoredTensor& piece) {
  const auto names_of = [](const StoredTensor& tensor) {
    const std::string group = tensor.path.substr(0, std::max<std::size_t>(1, tensor.path.rfind('/')));
    const auto own =
        tensor.file->has_group(group) ? tensor.file->attribute(group, "class_names") : std::nullopt;
    return own ? own : tensor.file->attribute("/", "class_names");
  };
  const auto expected = names_of(first), found = expected ? names_of(piece) : std::nullopt;
  if (found && found != expected)
    throw Error(
        Fault::data,
        fmt::format("the attribute 'class_names' differs between {} and {}", first.where, piece.where),
        "number the classes alike, or omit --tensors, so that they are matched by name");
}

}  // namespace

/// Keeps one match open.
class Gathering::GatheredRows final : public RowReader {
 public:
  GatheredRows(const Gathering& gathering, std::string source, const StoredTensor& whole,
               std::map<std::string, std::int32_t> names, BlockCache& cache)
      : gathering_(gathering),
        source_(std::move(source)),
        spec_(whole.spec),
        where_(whole.where),
        names_(std::move(names)),
        cache_(cache) {}

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    while (count > 0) {
      const Match& match =
          *std::prev(std::ranges::upper_bound(gathering_.matches_, first, {}, &Match::first));
      if (&match != match_) open(match);
      const std::int64_t rows = std::min(count, match.first + match.rows - first),
                         samples = rows * piece_.samples_per_row;
      std::vector<std::byte> labels(names_.empty() ? 0
                                                   : static_cast<std::size_t>(samples) * piece_.spec.bytes());
      piece_.reader->read(first - match.first, rows, names_.empty() ? into : labels.data());
      if (!names_.empty())
        renumber_classes(piece_, names_, samples * spec_.shape.count(), into, labels.data());
      into += static_cast<std::size_t>(samples) * spec_.bytes();
      first += rows;
      count -= rows;
    }
  }

 private:
  void open(const Match& match) const {
    piece_ = gathering_.open_piece(match, source_, spec_.name, cache_);
    static_cast<void>(align_grid(piece_, spec_, where_, GridRelation::same_variable));
    if (names_.empty()) convert_rows(piece_, spec_.dtype);
    match_ = &match;
  }

  const Gathering& gathering_;
  std::string source_;
  TensorSpec spec_;
  std::string where_;
  std::map<std::string, std::int32_t> names_;
  BlockCache& cache_;
  mutable const Match* match_ = nullptr;
  mutable StoredTensor piece_;
};

bool Gathering::names_dataset(const std::string& source) {
  return source != kMatchedName && source != kDirectoryName && source.find('@') == std::string::npos;
}

std::string Gathering::with_words(std::string source, const std::vector<std::string>& words) {
  std::size_t at = 0;
  for (const std::string& word : words) {
    at = source.find('*', at);
    if (at == std::string::npos) break;
    source.replace(at, 1, word);
    at += word.size();
  }
  return source;
}

std::string Gathering::matched_object(const Match& match, const std::string& source) {
  return with_words(source.substr(0, source.find('/', source.rfind('*'))), match.words);
}

std::string Gathering::name_of_match(const Match& match, const std::string& source) const {
  if (match.words.empty()) return files_[match.file];
  return files_[match.file] + (source.starts_with('/') ? ":" : ":/") + matched_object(match, source);
}

bool Gathering::is_needed(const std::vector<std::string>& files, const std::vector<std::string>& sources,
                          const Options& settings) {
  if (files.size() > 1 || settings.integer("sample_axes") == 0) return true;
  const Hdf5File file = Hdf5File::open(files.front());
  return std::ranges::any_of(sources, [&](const std::string& each) {
    return each.find_first_of("*@") != std::string::npos && !file.has_dataset(each);
  });
}

Gathering::Gathering(std::vector<std::string> files, const std::vector<std::string>& sources,
                     Options settings, SkippedInputs& skipped)
    : files_(std::move(files)), settings_(std::move(settings)) {
  const auto weight = [](const std::string& each) {
    return names_dataset(each) ? 1 + wildcards_in(each) : 0;
  };
  const std::string& lead = lead_ = *std::ranges::max_element(sources, {}, weight);
  if (!names_dataset(lead))
    throw Error(Fault::config, "--tensors selects no HDF5 dataset",
                "add the input, for example image=/*/image");
  for (std::size_t file = 0; file < files_.size(); ++file) {
    const std::size_t before = matches_.size();
    find_matches({.file = file}, lead, lead.starts_with('/') ? 1 : 0, "", matches_, skipped);
    if (matches_.size() == before)
      throw with_contents(
          {Fault::data, fmt::format("'{}' has no HDF5 dataset that matches '{}'", files_[file], lead),
           "each file must have all sources"},
          {files_[file]});
  }
  choose_sample_axes(sources, lead);
  for (const std::string& source : sources)
    if (names_dataset(source) && matched_object({}, source) != matched_object({}, lead) &&
        wildcards_in(source) == wildcards_in(lead))
      skip_unpaired(source, skipped);
  assign_splits(sources, skipped);
  // The rows are those of the first source that has any.
  const auto counted =
      std::ranges::find_if(sources, [&](const std::string& each) { return !is_constant(each); });
  for (Match& match : matches_) {
    match.first = rows_;
    if (sample_axes_ > 0 && counted != sources.end()) {
      const Shape shape = file_of(match).dataset(with_words(*counted, match.words)).storage().shape;
      if (shape.rank() < sample_axes_)
        throw Error(
            Fault::data,
            fmt::format("'{}' has fewer than {} axes", with_words(*counted, match.words), sample_axes_),
            kSampleAxesHint);
      match.rows = shape[0];
      samples_per_row_ =
          Shape(std::vector(shape.extents().begin() + 1, shape.extents().begin() + sample_axes_)).count();
    }
    if (match.rows == 0) skipped.add("empty match(es)", name_of_match(match, lead));
    rows_ += match.rows;
  }
  std::erase_if(matches_, [](const Match& match) { return match.rows == 0; });
  if (matches_.empty())
    throw Error(Fault::data, fmt::format("all matches of '{}' are empty", lead), "check the input");
  notes_.push_back(fmt::format("gathered {} match(es) of '{}' in {} file(s), each with {}", matches_.size(),
                               lead, files_.size(),
                               sample_axes_ == 0 ? "one sample" : "samples along its first axis"));
}

const Hdf5File& Gathering::file_of(const Match& match) const {
  constexpr std::int64_t kUsesPerOpening = 4096;
  if (++uses_ % kUsesPerOpening == 0) release_hdf5_files();
  if (!current_ || current_->path() != files_[match.file]) current_ = Hdf5File::open(files_[match.file]);
  return *current_;
}

/// Reports the matches of another source that the lead lacks. The reverse is an error when they are read.
void Gathering::skip_unpaired(const std::string& source, SkippedInputs& skipped) const {
  if (wildcards_in(source) == 0) return;
  std::set<std::string> paired;
  for (const Match& match : matches_) paired.insert(name_of_match(match, source));
  std::vector<Match> own;
  for (std::size_t file = 0; file < files_.size(); ++file)
    find_matches({.file = file}, source, source.starts_with('/') ? 1 : 0, "", own, skipped);
  for (const Match& match : own)
    if (!paired.contains(name_of_match(match, source)))
      skipped.add(fmt::format("match(es) of '{}' without one of '{}'", source, lead_),
                  name_of_match(match, source));
}

/// Matches the part of `source` from `at` on, within the group or compound dataset `parent`.
void Gathering::find_matches(const Match& match, const std::string& source, std::size_t at,
                             const std::string& parent, std::vector<Match>& found,
                             SkippedInputs& skipped) const {
  const Hdf5File open = file_of(match);
  const std::size_t end = std::min(source.find('/', at), source.size());
  const std::string part = source.substr(at, end - at);
  const bool is_last = end == source.size();
  if (wildcards_in(part) > 1)
    throw Error(Fault::config, fmt::format("'{}' has several wildcards in one name", source),
                "use one * per name");
  const std::size_t star = part.find('*');
  std::vector<std::string> names{part};
  if (star != std::string::npos) {
    names = open.links(parent + "/");
    std::erase_if(names, [&](const std::string& name) {
      return name.size() + 1 < part.size() || !name.starts_with(part.substr(0, star)) ||
             !name.ends_with(part.substr(star + 1));
    });
    sort_naturally(names);
  }
  for (const std::string& name : names) {
    const std::string path = parent + "/" + name;
    Match own = match;
    if (star != std::string::npos) own.words.push_back(name.substr(star, name.size() + 1 - part.size()));
    const bool is_dataset = file_of(match).has_dataset(path), is_group = !is_dataset && open.has_group(path);
    const bool is_member = !is_dataset && !parent.empty() && open.has_dataset(parent) &&
                           std::ranges::count(open.dataset(parent).members(), name) > 0;
    if (star != std::string::npos && (name.starts_with('#') || is_system_name(name))) {
      skipped.add("hidden or system object(s)", open.path() + ":" + path);
    } else if (is_last && (is_dataset || is_member)) {
      found.push_back(std::move(own));
    } else if (!is_last && (is_dataset || is_group)) {
      find_matches(own, source, end + 1, path, found, skipped);
    } else if (!is_group && std::ranges::count(open.links(parent + "/"), name) > 0) {
      static_cast<void>(open.dataset(path));  // it is listed, so this reports why it cannot be opened
    } else if (!own.words.empty()) {
      skipped.add(fmt::format("object(s) without a dataset '{}'", source),
                  open.path() + ":" + (is_group ? path : parent));
    }
  }
}

/// An image [H, W] with a mask [H, W] looks like H samples, so only labels can show what a match is.
void Gathering::choose_sample_axes(const std::vector<std::string>& sources, const std::string& lead) {
  sample_axes_ = static_cast<int>(settings_.integer("sample_axes"));
  const Match& match = matches_.front();
  bool has_scalar = false, has_column = false, has_more = false;
  for (const std::string& source : sources) {
    if (!names_dataset(source)) continue;
    if (!is_constant(source) && wildcards_in(source) != wildcards_in(lead))
      throw Error(Fault::config,
                  fmt::format("'{}' and '{}' have different numbers of wildcards", source, lead),
                  "use the same wildcards, so that each match has its own input and target");
    const std::string path = with_words(source, match.words);
    const int rank = file_of(match).dataset(path).storage().shape.rank();
    has_scalar = has_scalar || rank == 0;
    has_column = has_column || rank == 1;
    has_more = has_more || rank > 1 || !file_of(match).has_dataset(path);  // a member belongs to a table
  }
  if (settings_.given("sample_axes")) return;
  const bool has_constant = !std::ranges::all_of(sources, names_dataset);
  if (has_scalar) {
    sample_axes_ = 0;
  } else if (has_constant || (wildcards_in(lead) > 0 && !(has_column && has_more))) {
    const Hdf5Array array = file_of(match).dataset(with_words(lead, match.words));
    throw Error(Fault::config,
                fmt::format("{} of shape {} may be one sample or several", array.where(),
                            array.storage().shape.text()),
                kSampleAxesHint);
  }
}

StoredTensor Gathering::open_piece(const Match& match, const std::string& source, const std::string& name,
                                   BlockCache& cache) const {
  const std::string path = with_words(source, match.words);
  const Hdf5File& file = file_of(match);
  StoredTensor piece = is_target_name(name) ? open_target(file, path, name, cache, sample_axes_)
                                            : open_tensor(file, path, name, cache, sample_axes_);
  if (piece.rows != match.rows)
    throw Error(
        Fault::data,
        fmt::format("{} has {} rows, but its match has {} samples", piece.where, piece.rows, match.rows),
        kSampleAxesHint);
  read_grid(piece, sample_axes_);
  return piece;
}

StoredTensor Gathering::open(const std::string& source, const std::string& name, BlockCache& cache) const {
  if (is_constant(source)) return open_constant(source, name);
  StoredTensor whole = open_piece(matches_.front(), source, name, cache);
  const StoredTensor first = open_piece(matches_.front(), source, name, cache);
  std::map<std::string, std::int32_t> names;
  for (const Match& match : matches_) {
    std::vector<StoredTensor> pieces;
    StoredTensor& piece = pieces.emplace_back(open_piece(match, source, name, cache));
    require_written(pieces, settings_);
    const GridMismatch mismatch = align_grid(piece, first.spec, first.where, GridRelation::same_variable);
    if (mismatch.conflict)
      throw Error(Fault::data, mismatch.text, "import only matches with the same levels and channels");
    if (!mismatch.text.empty()) piece.notes.push_back(mismatch.text);
    require_alike_pieces(first, piece);
    if (piece.names.empty() && is_class_name(name)) require_same_class_names(first, piece);
    std::vector<TensorSpec> joined{whole.spec};
    join_conventions(joined, pieces, piece.where);
    whole.spec.missing = joined.front().missing;
    whole.spec.dtype = common_dtype(whole.spec.dtype, piece.spec.dtype);
    for (const auto& [number, text] : piece.names) names[text] = 0;
    constexpr std::size_t kMostNotes = 8;
    for (const std::string& note : piece.notes)
      if (whole.notes.size() < kMostNotes && std::ranges::count(whole.notes, note) == 0)
        whole.notes.push_back(note);
  }
  if (!names.empty()) number_names(names, whole);
  whole.rows = rows_;
  whole.where = fmt::format("'{}:{}'", files_.front(), source);
  whole.reader = std::make_unique<GatheredRows>(*this, source, whole, std::move(names), cache);
  return whole;
}

std::vector<bool> Gathering::series_starts() const {
  std::vector<bool> starts(static_cast<std::size_t>(rows_ * samples_per_row_));
  for (const Match& match : matches_)
    for (std::int64_t row = 0; row < (sample_axes_ > 1 ? match.rows : sample_axes_); ++row)
      starts[static_cast<std::size_t>((match.first + row) * samples_per_row_)] = true;
  return starts;
}

}  // namespace lockstep::data
