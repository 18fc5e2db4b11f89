use rumormill_base::sample::KeyedRng;

use super::*;

fn read(text: impl AsRef<[u8]>) -> Result<Vec<(String, f64, Option<f64>)>, String> {
    let rows = parameters(text.as_ref())?.rows;
    Ok(rows.into_iter().map(|row| (row.name, row.value, row.sigma)).collect())
}

fn first(text: &str) -> Parameter {
    parameters(text.as_bytes()).unwrap().rows.remove(0)
}

#[test]
fn the_table_is_read_as_people_write_it() {
    let expected = [("pawn".into(), 1.5, Some(0.25)), ("rook".into(), -5.0, Some(1.0))];
    for text in [
        "pawn,1.5,0.25\nrook,-5,1",
        "\u{feff}name;value;sigma\r\npawn;1,5;0,25\r\nrook;-5;1\r\n",
        "pawn   1.5  0.25\n\nrook  -5    1e0\n",
        "# pieces, first\npawn, 1.5, 0.25\n# the rook\nrook, -5, 1\n",
        "# name step start\npawn 0.25 1.5\nrook 1 -5\n",
        "Step,Comment,Parameter,Start value\n0.25,small,pawn,1.5\n1,,rook,-5\n",
        "My pieces\n\nname,value,sigma\npawn,\"1,5\",\"0,25\"\nrook,-5,1\nTotal,\"-3,5\",\"1,25\"\n",
        "Figur;Wert;Sigma\npawn;1,5;2,5E-1\nrook;-5;1\n",
        ",name,value,sigma\n0,pawn,1.5,0.25\n1,rook,-5,1\n",
        r#"[{"name": "pawn", "value": 1.5, "sigma": 0.25}, {"name": "rook", "value": -5, "sigma": 1}]"#,
    ] {
        assert_eq!(read(text), Ok(expected.to_vec()), "{text:?}");
    }
    for text in ["a,1,\nb,2,3\n", "a,1\nb,2,3\nc,2,3\n", "\"a\"\t\"1\"", "a 1\nb 2 3\n", "a 1"] {
        assert_eq!(read(text).unwrap()[0], ("a".into(), 1.0, None), "{text:?}");
    }
    assert_eq!(first("speed,\"30,5\"\nangle,\"45,25\"").value, 30.5);
    assert_eq!(first("name\tvalue\nqueen\t1,200\nrook\t600\n").value, 1200.0);
    assert_eq!(first("name,value,sigma\n\"Shield[0,1]\",16,8").name, "Shield[0,1]");
    assert_eq!(read("a,1\nb,2\ntotal,7").unwrap().len(), 3);
}

#[test]
fn bounds_and_whole_numbers_come_from_columns_and_from_the_lists_of_tuners() {
    let razor = Parameter {
        name: "Razor".into(),
        value: 240.0,
        sigma: Some(24.0),
        min: Some(0.0),
        max: Some(480.0),
        is_whole: true,
        rate: Some(0.002),
        ..Parameter::default()
    };
    assert_eq!(first("Razor,240,0,480,24,0.0020"), razor);
    assert_eq!(first("Razor, int, 240.0, 0.0, 480.0, 24.0, 0.002"), razor);
    assert!(!first("Base, float, 240.0, 0.0, 480.0, 24.0, 0.002").is_whole);
    assert!(!first("Base,0.5,0,1,0.05,0.002").is_whole);
    let ranged = Parameter { sigma: None, rate: None, ..razor };
    assert_eq!(first("name,lower,upper,int\nRazor,0,480,yes"), ranged);
    let fixed = first("name,value,sigma,min,max,fixed\na,1,2,-inf,,x");
    assert_eq!((fixed.sigma, fixed.min, fixed.max), (Some(0.0), None, None));
}

#[test]
fn a_small_step_of_fishtest_leaves_an_option_whole() {
    for header in ["", "name,value,min,max,c_end,r_end\n"] {
        for row in ["depth,3,0,6,0.3,0.0020", "depth,2.96,0,6,0.3,0.002", "flag,1,0,1,0.05,0.002"] {
            assert!(first(&format!("{header}{row}")).is_whole, "{header}{row}");
        }
    }
    let notes = parameters(b"a,1,0,9,1,0.002\nb,0.7,0,2,0.05,0.002").unwrap().notes;
    assert!(notes[1].starts_with("these are read as fractions: \"b\";"), "{notes:?}");
}

#[test]
fn open_bench_goes_on_from_its_digest_and_a_step_of_zero_in_a_list_fixes_a_parameter() {
    let digest = "Name,Curr,Start,Min,Max,C,C_end,R,R_end\n\
        Razor,251.3000,240,0,480,30.0000,0.0000,0.0010,0.0020\n\
        Base,1.2500,1.0000,0.0000,2.0000,0.2000,0.1000,0.0010,0.0020\n";
    assert_eq!(read(digest).unwrap()[0], ("Razor".into(), 251.3, Some(0.5)));
    let rows = parameters(digest.as_bytes()).unwrap().rows;
    assert_eq!([rows[0].is_whole, rows[1].is_whole], [true, false]);
    assert_eq!(first("Depth, int, 3, 1, 6, 0, 0.002").sigma, Some(0.0));
}

#[test]
fn log_scales_grids_and_choices_come_from_their_columns() {
    for text in [
        "name,low,high,log\ncost,0.001,1000,True",
        "name,min,max,scale\ncost,0.001,1000,log",
        "name,min,max,type\ncost,0.001,1000,loguniform",
    ] {
        assert!(first(text).is_log && (first(text).value - 1.0).abs() < 1e-12, "{text}");
    }
    assert_eq!(first("name,value,min,max,grid\nbatch,32,4,64,2").grid, Some(2.0));
    for list in
        ["\"greedy,beam,exact\"", "greedy | beam | exact", "\"['greedy', 'beam', 'exact']\""]
    {
        let solver = first(&format!(
            "name,type,value,choices\nsolver,categorical,beam,{list}\nrate,float,0.8,"
        ));
        assert_eq!(
            (solver.value, solver.choices),
            (1.0, ["greedy", "beam", "exact"].map(String::from).into())
        );
    }
    assert_eq!(first("name,choices\nsize,16|32").value, 0.0);
    let notes = parameters(b"name,value,min,max,step\nbatch,32,4,64,2").unwrap().notes;
    assert!(notes[0].contains("call it grid"), "{notes:?}");
}

#[test]
fn an_object_of_parameters_is_read_in_its_order() {
    let cells = r#"{"value": 4, "min_value": 1, "max_value": 9, "step": 2}"#;
    let text = format!("{{\n\"Margin\": {cells},\n\"Depth\": {cells}\n}}");
    assert_eq!(read(text), Ok(["Margin", "Depth"].map(|it| (it.into(), 4.0, Some(2.0))).into()));
}

#[test]
fn a_wrong_row_is_named() {
    for (text, expected) in [
        ("a,1\nb,x\n", "line 2: \"x\" is no finite number"),
        ("a,nan\nb,1\n", "line 1: \"nan\" is no finite number"),
        ("a,1\nb,5%\n", "line 2: \"5%\" is no finite number"),
        ("a,1\nb\n", "line 2: \"b\" has no value"),
        ("a,1\na,2\n", "line 2: \"a\" has two rows"),
        ("a,1,0,9\n", "line 1: has 4 cells, and no header"),
        ("name,value\na,1\nb,2,5\nc,3\n", "line 3: has 3 cells"),
        ("name,value,sigma\n,m,m\na,1,0.5\n", "line 2: has no number, like a second header"),
        ("Parameter,Start,\nname,value,sigma\na,1,0.5\n", "line 2: has no number, like a second"),
        ("1,2\n3,4\n", "line 1: does not begin with a name"),
        ("name,from,to\na,1,2\n", "line 1: it is unclear what the numbers under \"from\", \"to\""),
        (
            "name,start,default\na,1,2\n",
            "line 1: the columns \"start\" and \"default\" mean the same",
        ),
        ("name;value\na;1.200\n", "it is unclear whether the mark in \"1.200\""),
        ("name,value,type\na,1,bool\n", "line 2: the type \"bool\" is unknown"),
        ("name,value,choices\na,c,a|b\n", "line 2: \"c\" is none of the choices"),
        ("name,type,choices\na,choice,very slow|fast\n", "line 2: \"a\" needs a column choices"),
        ("name,value,scale\na,1,sqrt\n", "line 2: \"sqrt\" is neither yes nor no; write log"),
        ("# name switch\nmode \"--mode \" c (fast,fair)\n", "is a file of irace"),
        ("decay real [0.01, 1] [0.5]\n", "is a file of SMAC"),
        ("", "has no parameter"),
    ] {
        assert!(
            read(text).is_err_and(|error| error.starts_with(expected)),
            "{text:?}: {:?}",
            read(text)
        );
    }
}

#[test]
fn a_spoiled_table_gives_an_error_or_finite_numbers() {
    let (mut rng, signs) = (KeyedRng::from_seed("start", 0, 0), b",;\t \n\"#e9-.\0\xff");
    let tables =
        ["name,value,sigma,min\npawn,1.5,0.25,0\nrook,-5,1,\n", "a,2,0,4,1,0.002\nb,2,0,4,1,0.002"];
    for table in tables.iter().cycle().take(4000) {
        let mut bytes = table.as_bytes().to_vec();
        for _ in 0..3 {
            let place = rng.index(bytes.len() as u32) as usize;
            bytes[place] = signs[rng.index(signs.len() as u32) as usize];
        }
        assert!(read(bytes).iter().flatten().all(|(_, value, _)| value.is_finite()));
    }
}
