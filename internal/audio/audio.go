// Package audio reads the duration of a recording from its container, without decoding it. It knows
// the formats of OpenAI's transcription API: WAV, FLAC, Ogg, MP3, MP4 and WebM.
package audio

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"time"
)

// A duration that implies a rate outside these bounds, in bytes per second, is not believed.
const (
	minByteRate = 50
	maxByteRate = 1 << 20
)

// Duration returns how long a recording plays, or 0 if its file does not say.
func Duration(data []byte) time.Duration {
	var seconds float64
	switch f := file(data).withoutID3(); {
	case f.has(0, "RIFF") && f.has(8, "WAVE"):
		seconds = f.wavSeconds()
	case f.has(0, "fLaC"):
		seconds = float64(f.big(21, 5)&(1<<36-1)) / float64(f.big(18, 3)>>4) // samples and their rate
	case f.has(0, "OggS"):
		seconds = f.oggSeconds()
	case f.has(4, "ftyp"):
		seconds = f.mp4Seconds()
	case f.has(0, "\x1a\x45\xdf\xa3"):
		seconds = f.webmSeconds()
	default:
		seconds = f.mp3Seconds()
	}
	if rate := float64(len(data)) / seconds; rate >= minByteRate && rate <= maxByteRate {
		return time.Duration(seconds * float64(time.Second))
	}
	return 0
}

// file reads as zeros beyond its end, so a truncated header needs no checks.
type file []byte

func (f file) from(at uint64) file { return f[min(at, uint64(len(f))):] }

func (f file) has(at uint64, text string) bool { return bytes.HasPrefix(f.from(at), []byte(text)) }

// little reads an unsigned number of up to 8 bytes, least significant first.
func (f file) little(at, size uint64) uint64 {
	var number [8]byte
	copy(number[:size], f.from(at))
	return binary.LittleEndian.Uint64(number[:])
}

// big is little for the opposite byte order.
func (f file) big(at, size uint64) uint64 {
	return bits.ReverseBytes64(f.little(at, size)) >> (64 - 8*size)
}

// withoutID3 skips a leading tag, whose size has 7 bits in each of four bytes.
func (f file) withoutID3() file {
	if !f.has(0, "ID3") {
		return f
	}
	return f.from(10 + (f.big(6, 1)<<21 | f.big(7, 1)<<14 | f.big(8, 1)<<7 | f.big(9, 1)))
}

// wavSeconds uses the file's own length, because a recorder that streams leaves the sizes open.
func (f file) wavSeconds() float64 {
	var byteRate uint64
	for f = f.from(12); len(f) > 0 && !f.has(0, "data"); f = f.from(8 + (f.little(4, 4)+1)&^1) {
		if f.has(0, "fmt ") {
			byteRate = f.little(16, 4)
		}
	}
	return float64(len(f.from(8))) / float64(byteRate)
}

// oggSeconds reads the last page's position, which counts samples.
func (f file) oggSeconds() float64 {
	last := f[max(bytes.LastIndex(f, []byte("OggS\x00")), 0):]
	samples := float64(last.little(6, 8))
	switch head := f.from(27 + f.big(26, 1)); {
	case head.has(0, "OpusHead"):
		return samples / 48000
	case head.has(0, "\x01vorbis"):
		return samples / float64(head.little(12, 4))
	}
	return 0
}

// mp4Seconds reads the movie header. That has a duration, and how many of its units make a second.
func (f file) mp4Seconds() float64 {
	header := f.mp4Box("moov").mp4Box("mvhd")
	if version := header.big(0, 1); version == 1 {
		return float64(header.big(24, 8)) / float64(header.big(20, 4))
	}
	return float64(header.big(16, 4)) / float64(header.big(12, 4))
}

// mp4Box returns the file from the content of the first box with a name on.
func (f file) mp4Box(name string) file {
	for len(f) > 0 && !f.has(4, name) {
		size := f.big(0, 4)
		if size == 1 { // 64 bits follow
			size = f.big(8, 8)
		}
		f = f.from(max(size, 8))
	}
	return f.from(8)
}

// The elements of WebM that lead to its duration.
const (
	webmSegment  = 0x18538067
	webmInfo     = 0x1549a966
	webmScale    = 0x2ad7b1 // nanoseconds per unit
	webmDuration = 0x4489
)

func (f file) webmSeconds() float64 {
	nanoseconds, units := 1e6, 0.0
	for len(f) > 0 {
		id, size, content := f.webmElement()
		switch {
		case id == webmSegment:
			size = 0
		case id == webmInfo:
			content, size = content[:min(size, uint64(len(content)))], 0
		case id == webmScale && size <= 8:
			nanoseconds = float64(content.big(0, size))
		case id == webmDuration && size == 4:
			units = float64(math.Float32frombits(uint32(content.big(0, 4))))
		case id == webmDuration:
			units = math.Float64frombits(content.big(0, 8))
		}
		f = content.from(size)
	}
	return units * nanoseconds / 1e9
}

// webmElement reads an element's header. The leading zeros of its ID and of its size give their lengths.
func (f file) webmElement() (id, size uint64, content file) {
	length := func(at uint64) uint64 { return uint64(bits.LeadingZeros8(uint8(f.big(at, 1))|1)) + 1 }
	idBytes := length(0)
	sizeBytes := length(idBytes)
	return f.big(0, idBytes), f.big(idBytes, sizeBytes) & (1<<(7*sizeBytes) - 1), f.from(idBytes + sizeBytes)
}

// mp3Seconds adds up the frames of layer III, since each may have another bit rate.
func (f file) mp3Seconds() (seconds float64) {
	size := len(f)
	for f.big(0, 2)&0xffe6 == 0xffe2 {
		header := f.big(0, 4)
		version := header >> 19 & 3 // 3 is MPEG-1, 2 is MPEG-2, and 0 is MPEG-2.5
		sampleRate := [4]uint64{44100, 48000, 32000}[header>>10&3] >> [4]int{2, 2, 1, 0}[version]
		samples, kilobits := uint64(576), [16]uint64{0, 8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 144, 160}[header>>12&15]
		if version == 3 {
			samples, kilobits = 1152, [16]uint64{0, 32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320}[header>>12&15]
		}
		if sampleRate == 0 || kilobits == 0 {
			break
		}
		seconds += float64(samples) / float64(sampleRate)
		f = f.from(samples*kilobits*125/sampleRate + header>>9&1).withoutID3()
	}
	if len(f) > size/10 { // more than a trailing tag: a decoder may find further frames
		return 0
	}
	return seconds
}
