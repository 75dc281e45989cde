//! A PDF of one page, which shows a picture of random pixels (ISO 32000-1, 7.5 and 8.9).

use crate::noise;

/// Pixels per row of the picture, of three bytes each.
const WIDTH: usize = 2_048;

/// Returns a file of at least `bytes`, and a few kilobytes more at most.
pub(super) fn generate(seed: u64, bytes: usize) -> Vec<u8> {
    let height = bytes.div_ceil(3 * WIDTH).max(1);
    let picture = format!(
        "/Type /XObject /Subtype /Image /Width {WIDTH} /Height {height} /ColorSpace /DeviceRGB /BitsPerComponent 8 "
    );
    let objects = [
        b"<< /Type /Catalog /Pages 2 0 R >>".to_vec(),
        b"<< /Type /Pages /Kids [3 0 R] /Count 1 >>".to_vec(),
        b"<< /Type /Page /Parent 2 0 R /MediaBox [0 0 595 842] /Contents 4 0 R \
          /Resources << /XObject << /Noise 5 0 R >> >> >>"
            .to_vec(),
        stream("", b"q 595 0 0 842 0 0 cm /Noise Do Q"),
        stream(&picture, &noise::bytes(seed, usize::MAX, 3 * WIDTH * height)),
    ];
    let size = objects.len() + 1;
    let mut file = b"%PDF-1.7\n%\xe2\xe3\xcf\xd3\n".to_vec();
    let mut table = format!("xref\n0 {size}\n0000000000 65535 f \n");
    for (index, object) in objects.iter().enumerate() {
        table += &format!("{:010} 00000 n \n", file.len());
        file.extend_from_slice(format!("{} 0 obj\n", index + 1).as_bytes());
        file.extend_from_slice(object);
        file.extend_from_slice(b"\nendobj\n");
    }
    let end = format!("{table}trailer\n<< /Size {size} /Root 1 0 R >>\nstartxref\n{}\n%%EOF\n", file.len());
    file.extend_from_slice(end.as_bytes());
    file
}

fn stream(entries: &str, content: &[u8]) -> Vec<u8> {
    let head = format!("<< {entries}/Length {} >>\nstream\n", content.len());
    [head.as_bytes(), content, b"\nendstream".as_slice()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_finds_every_object_of_the_pdf_from_its_end() {
        let file = generate(1, 100_000);
        assert!((100_000..110_000).contains(&file.len()) && file != generate(2, 100_000));
        let end = String::from_utf8_lossy(&file[file.len() - 40..]).into_owned();
        let start: usize = end.lines().nth_back(1).unwrap().parse().unwrap();
        let table = file[start..].strip_prefix(b"xref\n0 6\n").unwrap();
        for number in 1..6 {
            let offset: usize = str::from_utf8(&table[20 * number..][..10]).unwrap().parse().unwrap();
            assert!(file[offset..].starts_with(format!("{number} 0 obj\n").as_bytes()), "object {number}");
        }
    }
}
