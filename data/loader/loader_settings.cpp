// The keys of section "data" that say how samples become inputs.
#include <array>

#include "data/loader/loader.h"

namespace lockstep::data {
namespace {

constexpr std::array kSettings{
    Setting{"input", SettingType::text, "",
            "name of the input tensor; empty: a common name such as image, x or data, or the only candidate"},
    Setting{"target", SettingType::text, "",
            "name of the target tensor; empty: a common name such as label, y or mask, or the field itself "
            "with data.downsample"},
    Setting{"classes", SettingType::integer, "0",
            "number of classes; 0: read from the files, or else inferred from the training labels",
            "[0,2147483647]"},
    Setting{"class_names", SettingType::texts, "[]",
            "names of the classes, in label order; they replace the names in files with boxes, and otherwise "
            "apply if the files have none"},
    Setting{"first_label", SettingType::integer, "0", "label of the first class; 1 for one-based labels"},
    Setting{"ignore_label", SettingType::integer, "-100",
            "label that the loss and the metrics ignore (PyTorch's ignore_index), such as 255 in "
            "segmentation masks"},
    Setting{
        "boxes", SettingType::text, "auto",
        "whether the target is bounding boxes; auto: if it is named boxes or bboxes and has samples of shape "
        "[rows, 5], and the file has no other common target",
        "auto|on|off"},
    Setting{"box_columns", SettingType::texts, "[ymin, xmin, ymax, xmax, class]",
            "the five columns of a stored box, in order; height, width, ycentre and xcentre are also valid"},
    Setting{
        "box_coordinates", SettingType::text, "exclusive",
        "coordinates of stored boxes; exclusive: pixels, the maximum is outside the box; inclusive: pixels, "
        "the maximum is inside; relative: fractions of the image size",
        "exclusive|inclusive|relative"},
    Setting{"bad_boxes", SettingType::text, "refuse",
            "handling of malformed boxes; refuse: an error; drop: they are dropped; clip: those that extend "
            "outside the image are clipped, and the others dropped",
            "refuse|clip|drop"},
    Setting{
        "box_rows", SettingType::integer, "0",
        "minimum number of box rows per sample, for datasets with one sample per file; 0: as in the files",
        "[0,1048576]"},
    Setting{
        "box_visibility", SettingType::real, "0.25",
        "a piece of a box that a crop or periodic shift cuts off is kept if it has at least this fraction of "
        "the box's area",
        "[0,1]"},
    Setting{
        "labelled_flag", SettingType::text, "",
        "HDF5 dataset that is 0 for samples without box labels; empty: labelled or labeled, if it exists"},
    Setting{"labelled_fraction", SettingType::real, "1",
            "only this first fraction of the training samples keeps its box labels", "(0,1]"},
    Setting{"labelled_count", SettingType::integer, "0",
            "only this many first training samples keep their box labels; 0: use labelled_fraction",
            "[0,inf)"},
    Setting{"unlabelled", SettingType::text, "keep",
            "training samples without box labels; keep: fed as unlabelled; drop: left out", "keep|drop"},
    Setting{"sample_axes", SettingType::integer, "1",
            "number of leading axes that index samples; 0: each file is one sample, and is opened when it is "
            "read",
            "[0,1]"},
    Setting{"spatial_axes", SettingType::integer, "0",
            "number of spatial axes of an input; 1: signals [C, L] or [L]; 3: volumes [C, D, H, W] or [D, H, "
            "W]; 0: samples of two or three axes are images, and of four are volumes",
            "[0,3]"},
    Setting{"layout", SettingType::text, "auto",
            "axis order of the stored images (CHW or HWC); auto: inferred from the axis names or sizes, and "
            "logged",
            "auto|channels_first|channels_last"},
    Setting{"shape", SettingType::integers, "[]",
            "shape of an input sample stored as a flat row, such as [1, 28, 28]; empty: as stored"},
    Setting{"input_transform", SettingType::text, "none",
            "function applied to the stored inputs before normalisation; log1p: log(1 + x), for counts and "
            "densities",
            "none|log1p"},
    Setting{"normalise", SettingType::boolean, "true",
            "subtract the mean and divide by the standard deviation per channel; 8-bit images are scaled to "
            "[0,1] first"},
    Setting{"mean", SettingType::reals, "[]",
            "mean per channel or column for input normalisation; empty: read from the files"},
    Setting{"deviation", SettingType::reals, "[]",
            "standard deviation per channel or column for input normalisation; empty: read from the files"},
    Setting{"estimate_statistics", SettingType::boolean, "false",
            "estimate the mean and standard deviation per channel from the training samples at "
            "start-up, instead of reading them from the files"},
    Setting{"statistics", SettingType::text, "auto",
            "auto: vectors have statistics per column, estimated from all samples of up to 64 MiB if they "
            "are far from unit scale, and "
            "the attribute mean is checked against the data; sampled: the same from a few samples, which "
            "runs of release 0.7 keep; "
            "plain: one pair per channel, and attributes apply as they are, which earlier runs keep",
            "auto|sampled|plain"},
    Setting{
        "target_mean", SettingType::reals, "[]",
        "mean per channel or column for standardising regression targets; it enables data.normalise_target"},
    Setting{"target_deviation", SettingType::reals, "[]",
            "standard deviation per channel or column for standardising regression targets"},
    Setting{"normalise_target", SettingType::boolean, "false",
            "standardise regression targets with the mean and standard deviation of the training split; "
            "predictions stay in the original units, and so do errors if all channels have the same standard "
            "deviation. Datasets from `import hdf5` enable it unless it is set explicitly"},
    Setting{"missing", SettingType::text, "refuse",
            "handling of missing values; refuse: an error; mask: the loss ignores missing targets, and "
            "missing inputs are replaced by the mean; mean: both are replaced by the mean",
            "refuse|mask|mean"},
    Setting{"unwritten", SettingType::text, "refuse",
            "handling of regions of HDF5 datasets that were never written; refuse: an error; fill: read as "
            "the fill value",
            "refuse|fill"},
    Setting{"grid_mismatch", SettingType::text, "refuse",
            "handling of input and target files with different coordinates, and of files with different "
            "levels or channels; refuse: an error; allow: accepted",
            "refuse|allow"},
    Setting{"shuffle", SettingType::boolean, "true",
            "reshuffle the training samples every epoch; false: always use the stored order"},
    Setting{"crop", SettingType::text, "none",
            "random crop augmentation; padded: crop of the padded image (RandomCrop); resized: random area "
            "and aspect ratio (RandomResizedCrop)",
            "none|padded|resized"},
    Setting{"crop_padding", SettingType::integer, "4", "padding on each side for crop: padded, in pixels",
            "[0,inf)"},
    Setting{"crop_border", SettingType::text, "zeros",
            "padding mode for crop: padded; zeros, reflection at the image border, or the mean; the loss "
            "ignores targets in zero or mean padding",
            "zeros|reflect|mean"},
    Setting{"crop_scale", SettingType::reals, "[0.08, 1]",
            "minimum and maximum fraction of the image area for crop: resized"},
    Setting{"crop_ratio", SettingType::reals, "[0.75, 1.3333333]",
            "minimum and maximum aspect ratio (width / height) for crop: resized"},
    Setting{"size", SettingType::integer, "0",
            "side length of the square input image in pixels; evaluation uses a centre crop; 0: as stored",
            "[0,inf)"},
    Setting{"crop_size", SettingType::integers, "[]",
            "like size, but per spatial axis, such as [256, 512]; empty: use size"},
    Setting{"flip", SettingType::boolean, "false",
            "horizontal flip augmentation: flip half of the training images"},
    Setting{"flip_axes", SettingType::integers, "[]",
            "spatial axes that are each flipped with probability 0.5, counted from 0; -1 is the last, which "
            "flip also selects"},
    Setting{"shift_axes", SettingType::integers, "[]",
            "periodic spatial axes, such as [-1] for longitude: training samples get a random circular shift "
            "along them, and crops wrap around"},
    Setting{"flip_order", SettingType::text, "random",
            "which images are flipped; random: each with probability 0.5; alternating: each in every other "
            "epoch, so that two epochs cover both orientations",
            "random|alternating"},
    Setting{"cutout", SettingType::integer, "0",
            "cutout augmentation: side length in pixels of a square erased at a random position of each "
            "training image; 0: off",
            "[0,inf)"},
    Setting{"context", SettingType::integer, "256",
            "context length (sequence length) for token datasets, in tokens", "[1,inf)"},
    Setting{"windows", SettingType::text, "tiled",
            "how training sequences are cut from a token dataset; tiled: without overlap, each token once "
            "per epoch; random: at random offsets",
            "tiled|random"},
    Setting{"lead", SettingType::integer, "0",
            "lead time for forecasting, in time steps: the target of sample t is that of sample t + lead; "
            "without a separate input, a field predicts its own future; 0: off",
            "[0,2147483647]"},
    Setting{"series", SettingType::text, "auto",
            "which samples data.lead treats as consecutive; auto: a series ends at an irregular time step, "
            "and between files unless their times continue; continuous: all, regardless of files and times",
            "auto|continuous"},
    Setting{"downsample", SettingType::integer, "1",
            "downsampling factor for super-resolution: the input is the target field, average-pooled by this "
            "factor",
            "[1,inf)"},
    Setting{"upsample", SettingType::text, "none",
            "interpolation that resizes the downsampled input to the size of the target",
            "none|nearest|bilinear"},
    Setting{"tail", SettingType::text, "drop",
            "last partial batch of an epoch; drop: dropped (PyTorch's drop_last; different samples each "
            "epoch if shuffled); wrap: padded with samples from the start of the epoch",
            "drop|wrap"},
    Setting{"sharding", SettingType::text, "global",
            "how samples are distributed over ranks; global: one order of all samples, independent of the "
            "number of ranks; files: each rank reads and shuffles only its own files",
            "global|files"},
    Setting{"threads", SettingType::integer, "1",
            "data loader threads per rank that prefetch and decode samples (like PyTorch's num_workers)",
            "[1,64]"},
    Setting{"device_mb", SettingType::integer, "512",
            "GPU memory limit in MB for keeping a dataset of 8-bit images on the GPU, which then crops, "
            "flips and normalises them; applies separately to training and evaluation; larger datasets are "
            "processed on the CPU",
            "[0,1048576]"},
    Setting{"cache_mb", SettingType::integer, "512",
            "size of the in-memory cache of decoded data, in MB per rank", "[0,inf)"},
};

}  // namespace

std::span<const Setting> loader_settings() { return kSettings; }

Tail tail_of(const Options& settings) { return settings.text("tail") == "wrap" ? Tail::wrap : Tail::drop; }

}  // namespace lockstep::data
