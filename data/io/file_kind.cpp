#include "data/io/file_kind.h"

#include <algorithm>
#include <array>
#include <span>

#include "data/codec/codec.h"

namespace lockstep::data {
namespace {

using namespace std::string_view_literals;

struct Row {
  std::string_view magic;
  FileKind kind;
  std::size_t offset = 0;
};

constexpr std::string_view kExportHint = "export its contents as JSON Lines, CSV or plain text";
constexpr std::string_view kWorkbookHint =
    "save the sheet as CSV, for example with: python3 -c \"import pandas; "
    "pandas.read_excel('FILE').to_csv('table.csv', index=False)\"";
constexpr FileKind kPickle{"a Python pickle",
                           "load it in Python, then save text as JSON Lines or tokens with numpy.save"};
constexpr FileKind kPdf{"a PDF document", "save its text as a plain file, for example with pdftotext"};
constexpr FileKind kCompressedTwice{"compressed twice", "decompress it once"};

/// Long enough that the first tokens of a raw file hardly ever look so.
constexpr std::array kKinds{
    Row{"\x89HDF\r\n\x1a\n", {"an HDF5 file", "list it in data.files, or use `lockstep data import hdf5`"}},
    Row{"PK\3\4",
        {"a zip archive (.zip, .npz, .pt, .docx)", "extract it, or save its content as a plain file"}},
    Row{"%PDF-1.", kPdf},
    Row{"%PDF-2.", kPdf},
    Row{"{\\rtf", {"an RTF document", "save it as plain text"}},
    Row{"\xd0\xcf\x11\xe0",
        {"a legacy Microsoft Office document", "save it as plain text, or a workbook as CSV"}},
    Row{"1AY&SY", kCompressedTwice, 4},
    Row{"\x04\x22\x4d\x18", {"compressed with LZ4", "decompress it with unlz4"}},
    Row{"ustar\0"sv, {"a tar archive", "extract it with `tar xf` and import the files"}, 257},
    Row{"ustar  \0"sv, {"a tar archive", "extract it with `tar xf` and import the files"}, 257},
    Row{"Rar!\x1a\x07", {"a RAR archive", "extract it and import the files"}},
    Row{"SQLite format 3\0"sv, {"an SQLite database", kExportHint}},
    Row{"\x93NUMPY",
        {"a NumPy array",
         "use `lockstep data import numpy`, or `lockstep data import tokens` for token IDs"}},
    Row{"7z\xbc\xaf\x27\x1c", {"a 7z archive", "extract it and import the files"}},
    Row{"PAR1",
        {"a Parquet table",
         "convert it in Python: pandas.read_parquet(FILE).to_json('text.jsonl', orient='records', "
         "lines=True), or .to_csv('table.csv') for a table"}},
    Row{"ARROW1",
        {"an Arrow table",
         "convert it in Python: pandas.read_feather(FILE).to_json('text.jsonl', orient='records', "
         "lines=True), or .to_csv('table.csv') for a table"}},
    Row{"MMIDIDX\0"sv, {"a Megatron index", "import the corresponding .bin file"}},
    Row{"\x80\4\x95", kPickle},
    Row{"\x80\2cnumpy", kPickle},
};

constexpr std::array kShortSignatures{
    Row{"\xff\xff\xff\xff",
        {"an Arrow stream", "convert it in Python: datasets.Dataset.from_file(FILE).to_json('text.jsonl')"}},
    Row{"\x80\2", kPickle},
    Row{"\x80\3", kPickle},
    Row{"\x80\4", kPickle},
    Row{"\x80\5", kPickle},
    Row{"\x1f\x8b\x08", kCompressedTwice},
    Row{"\xfd\x37zXZ", kCompressedTwice},
    Row{"\x28\xb5\x2f\xfd", kCompressedTwice},
    Row{"Obj\1", {"an Avro file", kExportHint}},
    Row{"ORC", {"an ORC table", kExportHint}},
    Row{"FEA1", {"a Feather table", kExportHint}},
    Row{"CDF", {"a NetCDF-3 file", kExportHint}},
    Row{"MATLAB ", {"a MATLAB file", kExportHint}},
    Row{"RDX", {"an R data file", kExportHint}},
    Row{"\xde\xc0\xef\xbe", {"an LMDB database", kExportHint}, 16},
    Row{"BOOKMOBI", {"a MOBI e-book", "convert it to plain text"}, 60},
    Row{"\0\0\0\0{\""sv, {"a safetensors file", "remove it from the input"}, 4},
    Row{"GGUF", {"a GGUF model", "remove it from the input"}},
    Row{"\177ELF", {"an executable", "remove it from the input"}},
};

FileKind find_signature(std::span<const Row> rows, std::string_view bytes) {
  for (const auto& [magic, kind, offset] : rows)
    if (bytes.size() >= offset && bytes.substr(offset).starts_with(magic)) return kind;
  return {};
}

/// TFRecord has no signature: a 64-bit length and its checksum precede the first field of a tf.Example.
bool is_tfrecord(std::string_view bytes) {
  return bytes.size() > 16 && bytes.substr(4, 4) == "\0\0\0\0"sv && bytes[12] == '\n';
}

}  // namespace

FileKind kind_of(std::string_view first_bytes) {
  const auto has = [&](std::string_view name) { return first_bytes.find(name) != std::string_view::npos; };
  if (first_bytes.starts_with("PK\3\4") &&
      (has("xl/workbook.") || has("xl/worksheets/") || has("opendocument.spreadsheet")))
    return {"a spreadsheet workbook", kWorkbookHint};
  return find_signature(kKinds, first_bytes);
}

FileKind non_text_kind(std::string_view first_bytes) {
  // Prose can start with "PAR1", "ORC" or "BM" too, but contains no control characters below BEL.
  const bool binary =
      std::ranges::any_of(first_bytes.substr(0, 4096), [](unsigned char c) { return c < '\a'; });
  if (!binary)
    return first_bytes.starts_with("PAR1") || first_bytes.starts_with("ARROW1") ? FileKind{}
                                                                                : kind_of(first_bytes);
  for (const FileKind kind : {kind_of(first_bytes), find_signature(kShortSignatures, first_bytes)})
    if (!kind.name.empty()) return kind;
  if (is_tfrecord(first_bytes)) return {"a TFRecord file", kExportHint};
  if (image_format(std::as_bytes(std::span(first_bytes))).empty()) return {};
  return {"an image", "remove it from the input, or use `lockstep data import images`"};
}

}  // namespace lockstep::data
